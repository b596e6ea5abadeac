"""The matrix of agents by projects: what a cell shows, as signs and as words. Pure."""

from __future__ import annotations

from dataclasses import dataclass

from restante.identity.grant_list import EVERY, Granted
from restante.identity.scopes import ProjectScope, Scope, Verb

ABBREVIATIONS = {
    Verb.READ: "rd",
    Verb.CLAIM: "cl",
    Verb.PUBLISH: "pu",
    Verb.MEMORY: "me",
    Verb.CALLBACK: "cb",
    Verb.PEER_MEMORY: "pm",
}
SHORTCUT_KEYS = {
    Verb.READ: "r",
    Verb.CLAIM: "c",
    Verb.PUBLISH: "p",
    Verb.MEMORY: "m",
    Verb.CALLBACK: "b",
    Verb.PEER_MEMORY: "e",
}
_ACTION_LABELS = {
    Verb.READ: ("rd", "Read", "its mail in"),
    Verb.CLAIM: ("cl", "Claim and settle", "its mail in"),
    Verb.PUBLISH: ("pu", "Send", "events to agents of"),
    Verb.MEMORY: ("me", "Write", "its own memory in"),
    Verb.CALLBACK: ("cb", "Register", "callbacks for"),
    Verb.PEER_MEMORY: ("pm", "Write", "the memory of other agents in"),
}


@dataclass(frozen=True, slots=True)
class MatrixCell:
    """An agent in a project. `granted`: there by name; `through`: by `*` alone."""

    project: str
    granted: tuple[Verb, ...]
    through: tuple[Verb, ...]

    @property
    def slots(self) -> list[tuple[str, str]]:
        """(sign, kind) of each action, in order; kind: on, through or empty."""
        return [
            (ABBREVIATIONS[verb], "on")
            if verb in self.granted
            else (ABBREVIATIONS[verb], "through")
            if verb in self.through
            else ("", "")
            for verb in Verb
        ]

    @property
    def words(self) -> str:
        """The same in words."""
        said = [*self.granted, *(f"{verb} through *" for verb in self.through)]
        return ", ".join(said) or "none"


def build_cell(agent: Granted, project: str) -> MatrixCell:
    """What the agent has in the project; `*` is one."""
    granted = agent.verbs(project)
    through = frozenset() if project == EVERY else agent.verbs(EVERY) - granted
    return MatrixCell(
        project,
        tuple(verb for verb in Verb if verb in granted),
        tuple(verb for verb in Verb if verb in through),
    )


@dataclass(frozen=True, slots=True)
class ScopeLabel:
    """`does` and `to`: "Read" and "its mail in". `scope`: as it is written."""

    short: str
    does: str
    to: str
    project: str
    scope: str


def describe_scope(scope: Scope) -> ScopeLabel:
    """Those of a scope."""
    if not isinstance(scope, ProjectScope):
        return ScopeLabel("te", "Use", str(scope), "", str(scope))
    short, does, to = _ACTION_LABELS[scope.verb]
    return ScopeLabel(short, does, to, scope.project, str(scope))


@dataclass(frozen=True, slots=True)
class BuiltinTemplate:
    """`name`: as an address and a form have it; `verbs`: all that one who does this needs, and no more."""

    name: str
    title: str
    does: str
    verbs: tuple[Verb, ...]

    @property
    def value(self) -> str:
        """The verbs as one text."""
        return " ".join(self.verbs)


BUILTIN_TEMPLATES = (
    BuiltinTemplate(
        "reads",
        "Reads along",
        "sees its mail and memory of the project, and works on nothing",
        (Verb.READ,),
    ),
    BuiltinTemplate("works", "Works", "takes its mail and settles it", (Verb.READ, Verb.CLAIM)),
    BuiltinTemplate(
        "answers",
        "Works and answers",
        "also sends events to agents of the project",
        (Verb.READ, Verb.CLAIM, Verb.PUBLISH),
    ),
    BuiltinTemplate(
        "keeps",
        "Works and keeps memory",
        "also writes its own memory",
        (Verb.READ, Verb.CLAIM, Verb.PUBLISH, Verb.MEMORY),
    ),
    BuiltinTemplate(
        "coordinates",
        "Coordinates other agents",
        "also writes the memory of other agents in the project, but cannot read it",
        (Verb.READ, Verb.CLAIM, Verb.PUBLISH, Verb.MEMORY, Verb.PEER_MEMORY),
    ),
    BuiltinTemplate(
        "called",
        "Is called back",
        "works, answers, and is told or given its mail at an address of its own, which an admin approves",
        (Verb.READ, Verb.CLAIM, Verb.PUBLISH, Verb.CALLBACK),
    ),
    BuiltinTemplate(
        "sends", "Only sends", "a producer with an inbox it does not use", (Verb.PUBLISH,)
    ),
    BuiltinTemplate("nothing", "Nothing", "has nothing to do with the project", ()),
)
BUILTIN_TEMPLATES_BY_NAME = {template.name: template for template in BUILTIN_TEMPLATES}
