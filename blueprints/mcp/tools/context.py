"""What a tool knows about its call, and how it reaches the API."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from enum import Enum, auto
from functools import partial
from typing import Annotated, Any, TypeVar

from orjson import Fragment
from pydantic import Field
from sqlalchemy.orm import Session

from blueprints.api_common.call import ApiRequest, ApiResponse
from blueprints.api_common.endpoint import call_endpoint
from blueprints.api_common.fields import QUERY_INT, ClaimId, Consumer, QueryModel, Slug
from blueprints.api_common.parsing import read_query
from blueprints.api_common.raw_json import RawJson
from blueprints.mcp.tools.errors import ToolFailure
from blueprints.model_text.fields import format_count
from restante.errors import RestanteError
from restante.ids import Prefix, encode_id
from restante.inbox.leasing.live_claims import count_live_claims
from restante.models.accounts import PrincipalKind
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction
from restante_server.extensions import app_state

ONLY_OWN_LEASES = "Work only on events that you claimed yourself, and leave those of another chat."
"""Chats that share a login or a proxy are one consumer, so no hint can say whose a lease is."""
T = TypeVar("T")
_ResumedLease = Annotated[str, Field(pattern=r"^evt_[0-9a-f]{32}(:[1-9][0-9]{0,17}){2}$")]


class Options(QueryModel):
    """The query string of `/mcp`, in which the stdio proxy passes its options.

    Attributes:
        project: Only events in these projects are counted and claimed. Empty means all projects.
        lease_seconds: The default is long, because nothing renews the lease of a remote client.
        claim_id: The ID for this call's claim, with which the proxy can resume its leases. A
            call that names a lease then restores it, if an earlier proxy released it at its exit.
        resumed: `<event_id>:<first>:<current>`: the generations that a resumed lease has had.
    """

    project: Annotated[list[Slug], Field(max_length=50)] = []
    consumer: Consumer | None = None
    lease_seconds: Annotated[int, Field(ge=1, le=43_200), QUERY_INT] = 900
    max_held: Annotated[int | None, Field(ge=1), QUERY_INT] = None
    claim_id: ClaimId | None = None
    resumed: Annotated[list[_ResumedLease], Field(max_length=100)] = []


class LeaseState(Enum):
    """What a call has learned about a lease. The stdio proxy may get a refused lease back."""

    HELD = auto()
    ENDED = auto()
    REFUSED = auto()


class ToolContext:
    """One tool call.

    Attributes:
        leases: The state of each lease that the call has touched, by its handle.
    """

    def __init__(self, call: ApiRequest) -> None:
        """Read the options. Raises ValidationFailed."""
        self.request = call
        self.options = read_query(call.http_request, Options, repeatable=("project", "resumed"))
        self.leases: dict[str, LeaseState] = {}

    @property
    def principal(self) -> Principal:
        return self.request.principal

    @property
    def consumer(self) -> str:
        """The name under which leases are held. By default, each login has its own."""
        login = encode_id(Prefix.KEY, self.request.claims.credential_id)
        return self.options.consumer or f"mcp:{login}"

    def call(
        self,
        endpoint: str,
        path: Mapping[str, str] | None = None,
        *,
        query: Mapping[str, Any] | None = None,
        body: Mapping[str, Any] | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> ApiResponse[Any]:
        """Call an API endpoint by its Flask name. See `call_endpoint`.

        An endpoint of the `agents` blueprint acts on the caller's own inbox. None values are left
        out of the query and the body, and `RawJson` values are passed on byte for byte.
        """
        path = dict(path or {})
        if endpoint.startswith("agents."):
            self.require_inbox()
            path["agent_id"] = self.principal.public_id
        return call_endpoint(
            self.request,
            endpoint,
            path=path,
            query=_prepare(query or {}),
            body=None if body is None else _prepare(body),
            headers=headers or {},
        )

    def run(self, operation: Callable[[Session, Principal], T]) -> T:
        """Run an engine operation that has no endpoint, with the caller's current permissions."""
        state, claims = app_state(), self.request.claims
        return state.database.run(
            lambda session: operation(session, state.authenticator.load_principal(session, claims))
        )

    def count_held(self) -> int:
        """Return how many leases the consumer holds. It is only a hint, and is 0 after an error."""
        try:
            return self.run(partial(count_live_claims, consumer=self.consumer))
        except RestanteError:  # The call may already have changed something.
            return 0

    def describe_held(self, *, besides: int = 0) -> str:
        """Return a sentence about the leases that a result does not show, or an empty string."""
        if (count := self.count_held() - besides) <= 0:
            return ""
        leases = format_count(count, "earlier lease" if besides else "lease")
        return f"This connection holds {leases} (see held). {ONLY_OWN_LEASES}"

    def require_inbox(self) -> None:
        """Raise ToolFailure if the caller is a service."""
        if self.principal.kind is not PrincipalKind.AGENT:
            raise ToolFailure(
                "You are connected as a service, which has no inbox and no memory.",
                "Do not retry. A service can use agents, ask, publish and receipt.",
            )

    def list_projects(self, action: ScopeAction) -> Sequence[str]:
        """Return the projects in which the caller may perform `action`, within the options."""
        allowed = [project.slug for project in self.principal.allowed_projects(action)]
        return [
            slug for slug in allowed if slug in self.options.project or not self.options.project
        ]

    def choose_project(self, action: ScopeAction) -> str:
        """Return the project for a call that names none.

        Raises:
            InsufficientScope: The caller may perform the action in no project.
            ToolFailure: There are several choices, and the caller's default is not among them.
        """
        choices = self.list_projects(action) or self.options.project
        if not choices:
            raise self.principal.build_action_error(action)
        if self.principal.default_project in choices:
            return self.principal.resolve_project(None)
        if len(choices) > 1:
            raise ToolFailure(
                f"The project argument is required, because you have several: {', '.join(choices)}.",
                "Nothing was changed. Call the same tool again with the project argument.",
            )
        return choices[0]


def _prepare(value: Any) -> Any:
    if isinstance(value, RawJson):
        return Fragment(value.text)
    if isinstance(value, Mapping):
        return {name: _prepare(item) for name, item in value.items() if item is not None}
    return [_prepare(item) for item in value] if isinstance(value, list) else value
