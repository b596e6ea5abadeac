"""Labels for scopes, cells of the scope matrix, and the built-in scope templates."""

from __future__ import annotations

from dataclasses import dataclass

from restante.accounts.grants import ALL_PROJECTS, AgentGrants
from restante.permissions.scopes import ProjectScope, Scope, ScopeAction

ABBREVIATIONS = {
    ScopeAction.READ: "rd",
    ScopeAction.CLAIM: "cl",
    ScopeAction.PUBLISH: "pu",
    ScopeAction.MEMORY: "me",
    ScopeAction.CALLBACK: "cb",
    ScopeAction.PEER_MEMORY: "pm",
}
SHORTCUT_KEYS = {
    ScopeAction.READ: "r",
    ScopeAction.CLAIM: "c",
    ScopeAction.PUBLISH: "p",
    ScopeAction.MEMORY: "m",
    ScopeAction.CALLBACK: "b",
    ScopeAction.PEER_MEMORY: "e",
}
_ACTION_LABELS = {
    ScopeAction.READ: ("rd", "Read", "its mail in"),
    ScopeAction.CLAIM: ("cl", "Claim and settle", "its mail in"),
    ScopeAction.PUBLISH: ("pu", "Send", "events to agents of"),
    ScopeAction.MEMORY: ("me", "Write", "its own memory in"),
    ScopeAction.CALLBACK: ("cb", "Register", "callbacks for"),
    ScopeAction.PEER_MEMORY: ("pm", "Write", "the memory of other agents in"),
}


@dataclass(frozen=True, slots=True)
class MatrixCell:
    """An agent's actions in a project: `granted` by name, or `inherited` from the project `*`."""

    project: str
    granted: tuple[ScopeAction, ...]
    inherited: tuple[ScopeAction, ...]

    @property
    def slots(self) -> list[tuple[str, str]]:
        """Pairs of an abbreviation and a state (`on`, `through` or empty) for each action."""
        return [
            (ABBREVIATIONS[verb], "on")
            if verb in self.granted
            else (ABBREVIATIONS[verb], "through")
            if verb in self.inherited
            else ("", "")
            for verb in ScopeAction
        ]

    @property
    def label(self) -> str:
        """The cell's content as text."""
        parts = [*self.granted, *(f"{verb} through *" for verb in self.inherited)]
        return ", ".join(parts) or "none"


def build_cell(agent: AgentGrants, project: str) -> MatrixCell:
    """Return the agent's actions in a project, which may be `*`."""
    granted = agent.verbs(project)
    inherited = frozenset() if project == ALL_PROJECTS else agent.verbs(ALL_PROJECTS) - granted
    return MatrixCell(
        project,
        tuple(verb for verb in ScopeAction if verb in granted),
        tuple(verb for verb in ScopeAction if verb in inherited),
    )


@dataclass(frozen=True, slots=True)
class ScopeLabel:
    """A scope in words, such as `action` "Read", `target` "its mail in" and a project."""

    abbreviation: str
    action: str
    target: str
    project: str
    scope: str


def describe_scope(scope: Scope) -> ScopeLabel:
    """Return the label of a scope."""
    if not isinstance(scope, ProjectScope):
        return ScopeLabel("te", "Use", str(scope), "", str(scope))
    abbreviation, action, target = _ACTION_LABELS[scope.action]
    return ScopeLabel(abbreviation, action, target, scope.project, str(scope))


@dataclass(frozen=True, slots=True)
class BuiltinTemplate:
    """The smallest set of actions for a typical kind of agent. `name` identifies it in URLs."""

    name: str
    title: str
    description: str
    verbs: tuple[ScopeAction, ...]

    @property
    def value(self) -> str:
        """The actions, separated by spaces."""
        return " ".join(self.verbs)


BUILTIN_TEMPLATES = (
    BuiltinTemplate(
        "reads",
        "Reads along",
        "sees its mail and memory of the project, and works on nothing",
        (ScopeAction.READ,),
    ),
    BuiltinTemplate(
        "works", "Works", "takes its mail and settles it", (ScopeAction.READ, ScopeAction.CLAIM)
    ),
    BuiltinTemplate(
        "answers",
        "Works and answers",
        "also sends events to agents of the project",
        (ScopeAction.READ, ScopeAction.CLAIM, ScopeAction.PUBLISH),
    ),
    BuiltinTemplate(
        "keeps",
        "Works and keeps memory",
        "also writes its own memory",
        (ScopeAction.READ, ScopeAction.CLAIM, ScopeAction.PUBLISH, ScopeAction.MEMORY),
    ),
    BuiltinTemplate(
        "coordinates",
        "Coordinates other agents",
        "also writes the memory of other agents in the project, but cannot read it",
        (
            ScopeAction.READ,
            ScopeAction.CLAIM,
            ScopeAction.PUBLISH,
            ScopeAction.MEMORY,
            ScopeAction.PEER_MEMORY,
        ),
    ),
    BuiltinTemplate(
        "called",
        "Is called back",
        "works, answers, and is told or given its mail at an address of its own, which an admin approves",
        (ScopeAction.READ, ScopeAction.CLAIM, ScopeAction.PUBLISH, ScopeAction.CALLBACK),
    ),
    BuiltinTemplate(
        "sends", "Only sends", "a producer with an inbox it does not use", (ScopeAction.PUBLISH,)
    ),
    BuiltinTemplate("nothing", "Nothing", "has nothing to do with the project", ()),
)
BUILTIN_TEMPLATES_BY_NAME = {template.name: template for template in BUILTIN_TEMPLATES}
