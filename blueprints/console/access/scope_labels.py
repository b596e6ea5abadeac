"""Labels for scopes, cells of the scope matrix, and the presets."""

from __future__ import annotations

from dataclasses import dataclass

from blueprints.console.filters import term
from restante.accounts.grants import ALL_PROJECTS, AgentGrants
from restante.permissions.scopes import ProjectScope, Scope, ScopeAction

BADGE_LABELS = {
    ScopeAction.READ: "read",
    ScopeAction.CLAIM: "claim",
    ScopeAction.PUBLISH: "publish",
    ScopeAction.MEMORY: "memory",
    ScopeAction.CALLBACK: "webhook",
    ScopeAction.PEER_MEMORY: "peer",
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
    ScopeAction.READ: ("Read", "its events in"),
    ScopeAction.CLAIM: ("Claim and acknowledge", "its events in"),
    ScopeAction.PUBLISH: ("Publish", "events to agents in"),
    ScopeAction.MEMORY: ("Write", "its own memory in"),
    ScopeAction.CALLBACK: ("Register", "outbound webhooks for"),
    ScopeAction.PEER_MEMORY: ("Write", "the memory of other agents in"),
}


@dataclass(frozen=True, slots=True)
class MatrixCell:
    """An agent's actions in a project: `granted` by name, or `inherited` from the project `*`."""

    project: str
    granted: tuple[ScopeAction, ...]
    inherited: tuple[ScopeAction, ...]

    @property
    def slots(self) -> list[tuple[str, str]]:
        """Pairs of a label and a state (`on`, `through` or empty) for each action."""
        states = dict.fromkeys(self.inherited, "through") | dict.fromkeys(self.granted, "on")
        return [(BADGE_LABELS[v], states[v]) if v in states else ("", "") for v in ScopeAction]

    @property
    def label(self) -> str:
        """The cell's content as text."""
        parts = [
            *map(term, self.granted),
            *(f"{term(verb)} inherited from *" for verb in self.inherited),
        ]
        return ", ".join(parts) or "no scopes"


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
    """A scope in words, such as `action` "Read", `target` "its events in" and a project."""

    action: str
    target: str
    project: str
    scope: str


def describe_scope(scope: Scope) -> ScopeLabel:
    """Return the label of a scope."""
    if not isinstance(scope, ProjectScope):
        return ScopeLabel("Use", str(scope), "", str(scope))
    action, target = _ACTION_LABELS[scope.action]
    return ScopeLabel(action, target, scope.project, str(scope))


@dataclass(frozen=True, slots=True)
class ScopePreset:
    """The smallest set of actions for a typical kind of agent. `name` identifies it in URLs."""

    name: str
    title: str
    description: str
    verbs: tuple[ScopeAction, ...]

    @property
    def value(self) -> str:
        """The actions, separated by spaces."""
        return " ".join(self.verbs)


PRESETS = (
    ScopePreset(
        "consumer",
        "Consumer",
        "Claims and processes its events.",
        (ScopeAction.READ, ScopeAction.CLAIM),
    ),
    ScopePreset(
        "consumer_publisher",
        "Consumer and publisher",
        "Processes its events and publishes events to agents in the project.",
        (ScopeAction.READ, ScopeAction.CLAIM, ScopeAction.PUBLISH),
    ),
    ScopePreset(
        "webhook_consumer",
        "Webhook consumer",
        "Processes and publishes events, and can register webhooks to receive them.",
        (ScopeAction.READ, ScopeAction.CLAIM, ScopeAction.PUBLISH, ScopeAction.CALLBACK),
    ),
)
PRESETS_BY_NAME = {preset.name: preset for preset in PRESETS}
