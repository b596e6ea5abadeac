"""Requests, responses, the retry policy, and the steps that an exchange yields.

An exchange is a generator that performs no I/O. It yields a step, such as `Send` or `Pause`, and
the blocking or async client performs the step and sends the reply back into the generator.
"""

from __future__ import annotations

import re
from collections.abc import Generator, Mapping
from dataclasses import dataclass, field
from random import Random
from typing import Any, TypeAlias, TypeVar

from restante_agent import _json
from restante_agent._internal.checks import check_seconds
from restante_agent.errors import RestanteError, UnexpectedResponse, Unreachable, get_retry_after

T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class RetryPolicy:
    """The limits for retrying one call. Every retry uses the same idempotency key or claim ID.

    The client waits for `Retry-After` plus up to 25%. Without that header, it waits for a random
    time below ``base_seconds * 2**attempt`` (exponential backoff with full jitter).

    Attributes:
        attempts: The maximum number of attempts, including the first.
        budget_seconds: The maximum total wait of one call.
        base_seconds: The base of the exponential backoff.
        cap_seconds: The maximum of one backoff wait.

    """

    attempts: int = 6
    budget_seconds: float = 60.0
    base_seconds: float = 0.25
    cap_seconds: float = 10.0

    def __post_init__(self) -> None:
        check_seconds(
            budget_seconds=self.budget_seconds,
            base_seconds=self.base_seconds,
            cap_seconds=self.cap_seconds,
        )

    def wait_before(
        self, attempt: int, error: RestanteError, *, waited_seconds: float, random: Random
    ) -> float | None:
        """Return the seconds to wait after attempt number `attempt` failed, or None to give up."""
        if not error.retryable or attempt >= self.attempts:
            return None
        if (wait := choose_requested_wait(error, random)) is None:
            ceiling = min(self.cap_seconds, self.base_seconds * 2 ** min(attempt, 30))
            wait = random.uniform(0.0, ceiling)
        return wait if waited_seconds + wait <= self.budget_seconds else None


NO_RETRY = RetryPolicy(attempts=1)


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """An API request, without the host and the credentials.

    Attributes:
        path: The absolute, percent-encoded path.
        content: Encoded JSON to send instead of `body`.
        rpc_message: A JSON-RPC message to send instead of `body`. Any JSON-RPC response to it counts
            as a success, whatever its HTTP status.
        scope: The scopes to limit the token to, or None for all that the client is granted. A
            trailing ``?`` marks an optional one.
        hold_seconds: How long the server may hold a long poll.
        probe: A small request without effect, to tell a proxy's size limit from its downtime.

    """

    method: str
    path: str
    query: tuple[tuple[str, str], ...] = ()
    body: Mapping[str, Any] | None = field(default=None, repr=False)
    content: bytes | None = None
    rpc_message: bytes | None = None
    headers: Mapping[str, str] = field(default_factory=dict)
    scope: str | None = None
    hold_seconds: float = 0.0
    stream: bool = False
    probe: Request | None = None


@dataclass(frozen=True, slots=True)
class Response:
    """A complete HTTP response. Header names are lower case, and times are monotonic seconds."""

    status: int
    headers: Mapping[str, str]
    content: bytes = field(default=b"", repr=False)
    sent_at: float = 0.0
    received_at: float = 0.0

    @property
    def is_json_success(self) -> bool:
        """Whether this is a 2xx with a JSON object, not an error, a redirect or a portal's page."""
        return 200 <= self.status < 300 and self.content.lstrip().startswith(b"{")


@dataclass(frozen=True, slots=True)
class NoResponse:
    """The reply to a `Send` whose connection failed."""

    error: Unreachable


@dataclass(frozen=True, slots=True)
class SigningKey:
    """The HMAC-SHA256 key that comes with an agent's access token, and signs only for that token."""

    key_id: str
    secret: str = field(repr=False)


@dataclass(frozen=True, slots=True)
class Token:
    """An access token. Its times are seconds on the client's monotonic clock."""

    value: str = field(repr=False)
    expires_at: float
    scope: str
    life_seconds: float
    signing_key: SigningKey | None = None

    @property
    def refresh_at(self) -> float:
        """The time to refresh: a minute before expiry, or after 80% of a short lifetime."""
        return self.expires_at - min(60.0, self.life_seconds * 0.2)

    @property
    def reads_claimed_projects(self) -> bool:
        """Whether the token may read wherever it may claim. A stream covers only what it may read."""
        scopes = set(self.scope.split())
        return all(re.sub(":claim$", ":read", scope) in scopes for scope in scopes)


@dataclass(frozen=True, slots=True)
class Signer:
    """The key for one request, and the server's current Unix time, which includes `clock_offset`."""

    key: SigningKey
    now: int
    clock_offset: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Send:
    """A step that sends an HTTP request. The reply is `Response` or `NoResponse`.

    A `read_seconds` of None disables the read timeout.
    """

    method: str
    url: str
    headers: Mapping[str, str] = field(repr=False)
    content: bytes | None = field(repr=False)
    read_seconds: float | None
    stream: bool = False
    is_long_poll: bool = False
    signer: Signer | None = None


@dataclass(frozen=True, slots=True)
class Pause:
    """A step that sleeps. The reply is None."""

    seconds: float


@dataclass(frozen=True, slots=True)
class Authorize:
    """A step whose reply is a `Token` for `scope`, other than the `rejected` token."""

    scope: str | None
    rejected: str | None = field(repr=False)


Reply: TypeAlias = Response | NoResponse | Token | None
Exchange = Generator[Send | Pause | Authorize, Reply, T]


def is_event_stream(status: int, headers: Mapping[str, str]) -> bool:
    """Return whether a response opens a stream of server-sent events."""
    return status == 200 and headers.get("content-type", "").startswith("text/event-stream")


def get_connection_error(reply: Reply) -> Unreachable:
    """Return the error in a reply to `Send` that is not a `Response`."""
    if not isinstance(reply, NoResponse):
        raise TypeError(f"The reply to Send must be Response or NoResponse, not {reply!r}.")
    return reply.error


def parse_json_body(response: Response) -> Any:
    """Return the JSON body of a response. Raises UnexpectedResponse if it is not JSON."""
    try:
        return _json.loads(response.content)
    except ValueError as error:
        content_type = response.headers.get("content-type", "no content type")
        raise UnexpectedResponse(
            f"The response is not JSON (HTTP {response.status}, {content_type}). Check that the URL"
            " is a Restante server."
        ) from error


class Backoff:
    """The attempts and waits that one call has used."""

    def __init__(self, policy: RetryPolicy, random: Random) -> None:
        self._policy, self._random = policy, random
        self._attempts, self._waited = 0, 0.0

    def pause_or_raise(self, error: RestanteError) -> Pause:
        """Return the pause before the next attempt, or raise `error` if there is to be none."""
        self._attempts += 1
        wait = self._policy.wait_before(
            self._attempts, error, waited_seconds=self._waited, random=self._random
        )
        if wait is None:
            raise error
        self._waited += wait
        return Pause(wait)


def choose_requested_wait(error: RestanteError | None, random: Random) -> float | None:
    """Return the seconds in an error's `Retry-After` with jitter, or None if it asks for no wait."""
    seconds = get_retry_after(error)
    return None if seconds is None else add_jitter(seconds, random)


def add_jitter(seconds: float, random: Random) -> float:
    """Lengthen a wait by up to a quarter, so that clients do not all return at once."""
    return seconds * random.uniform(1.0, 1.25)
