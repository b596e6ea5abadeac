"""Labels for scopes, and the presets for new agents."""

from __future__ import annotations

from dataclasses import dataclass

from restante.permissions.scopes import DEFAULT_AGENT_ACTIONS, ProjectScope, Scope, ScopeAction

_ACTION_LABELS = {
    ScopeAction.READ: ("Read", "its events in"),
    ScopeAction.CLAIM: ("Claim and acknowledge", "its events in"),
    ScopeAction.PUBLISH: ("Publish", "events to agents in"),
    ScopeAction.MEMORY: ("Write", "its own memory in"),
    ScopeAction.CALLBACK: ("Register", "callbacks for"),
    ScopeAction.PEER_MEMORY: ("Write", "the memory of other agents in"),
}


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
    actions: tuple[ScopeAction, ...]


PRESETS = (
    ScopePreset(
        "consumer",
        "Consumer",
        "Claims and processes its events, and keeps its own memory.",
        (ScopeAction.READ, ScopeAction.CLAIM, ScopeAction.MEMORY),
    ),
    ScopePreset(
        "consumer_publisher",
        "Consumer and publisher",
        "Also publishes events, asks questions and creates schedules.",
        DEFAULT_AGENT_ACTIONS,
    ),
    ScopePreset(
        "callback_consumer",
        "Callback consumer",
        "Does all of that, and can register callbacks to receive its events.",
        (*DEFAULT_AGENT_ACTIONS, ScopeAction.CALLBACK),
    ),
)
PRESETS_BY_NAME = {preset.name: preset for preset in PRESETS}
