"""What an exchange asks of its driver, and what the driver replies."""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeVar

from restante_agent.auth.signing import Signer
from restante_agent.errors import Unreachable

T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """One call, before anything is known of tokens and hosts.

    `path` is absolute and percent-encoded; `scope` names a scope the token must carry beyond what
    the client asks for by default; `hold_seconds` is how long the server may keep the answer back.
    A scope that ends with ``?`` is optional: it is left out if the agent is not granted it.
    `probe` is a small request without effect. It tells a proxy's size limit from a proxy's outage.
    """

    method: str
    path: str
    query: tuple[tuple[str, str], ...] = ()
    body: Mapping[str, Any] | None = None
    headers: Mapping[str, str] = field(default_factory=dict)
    scope: str | None = None
    hold_seconds: float = 0.0
    stream: bool = False
    probe: Request | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Send:
    """Step: send this, signed with `pen`, reply with `Answer` or `Lost`.

    `read_seconds`: None waits for ever. `keep` is called with the answer before anything can come
    between, be it a Ctrl-C or a cancelled task: it holds what cannot be had again.
    """

    method: str
    url: str
    headers: Mapping[str, str]
    content: bytes | None
    read_seconds: float | None
    stream: bool = False
    pen: Signer | None = None
    keep: Callable[[Answer], None] | None = None


@dataclass(frozen=True, slots=True)
class Pause:
    """Step: wait, reply with None."""

    seconds: float


@dataclass(frozen=True, slots=True)
class Authorize:
    """Step: reply with an access token, not `rejected`. One at a time asks for a new one."""

    scope: str | None
    rejected: str | None


@dataclass(frozen=True, slots=True)
class Sign:
    """Step: reply with a `Signer` whose key is not `rejected`. One at a time makes a new key."""

    rejected: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer:
    """A whole answer. Header names are lower case; the times are the driver's monotonic clock."""

    status: int
    headers: Mapping[str, str]
    content: bytes = b""
    sent_at: float = 0.0
    received_at: float = 0.0

    @property
    def is_json_success(self) -> bool:
        """Whether this is a 2xx with a JSON object, not an error, a redirect or a portal's page."""
        return 200 <= self.status < 300 and self.content.lstrip().startswith(b"{")


@dataclass(frozen=True, slots=True)
class Lost:
    """No answer came."""

    error: Unreachable


Step = Send | Pause | Authorize | Sign
Reply = Answer | Lost | Signer | str | None
Exchange = Generator[Step, Reply, T]


def is_event_stream(status: int, headers: Mapping[str, str]) -> bool:
    """Return whether a response opens a stream of server-sent events."""
    return status == 200 and headers.get("content-type", "").startswith("text/event-stream")


def loss_of(reply: Reply) -> Unreachable:
    """Why there is no answer, where a Send was replied to with something else than one."""
    if not isinstance(reply, Lost):
        raise TypeError(f"a driver replies to Send with Answer or Lost, not {reply!r}")
    return reply.error
