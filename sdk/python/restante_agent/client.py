"""The blocking and the async API client.

Both take their methods from `Api` and run the exchanges of `ApiSession`, so they differ only in
how they wait. Code that must work with both is written as coroutines against `AsyncApi`. For a
blocking client, wrap it in `BlockingAdapter` and run the coroutine with `run_blocking`.
"""

from __future__ import annotations

import copy
import os
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing, contextmanager
from dataclasses import replace
from functools import partial, wraps
from pathlib import Path
from random import Random
from threading import Lock
from typing import Any, Concatenate, ParamSpec, Protocol, Self, TypeVar, cast

import anyio
import httpx2

from restante_agent._internal import clock
from restante_agent._internal.checks import call_with_usage
from restante_agent._internal.handler_context import get_handler_context
from restante_agent._internal.http import (
    NO_RETRY,
    Authorize,
    Exchange,
    Pause,
    Reply,
    RetryPolicy,
    Send,
    Sign,
    Signer,
    SigningKey,
)
from restante_agent._internal.process_state import Jitter, LoopLocal, ProcessLocal
from restante_agent._internal.state_directory import state_directory
from restante_agent._internal.urls import validate_base_url
from restante_agent.auth.login import LoginCredentials
from restante_agent.auth.signing import SigningKeyFile, SigningState
from restante_agent.auth.store import SavedLogin, find_login
from restante_agent.auth.tokens import ClientCredentials
from restante_agent.errors import ConfigurationError, RestanteError
from restante_agent.protocol.network import find_route
from restante_agent.protocol.session import ApiSession, SharedState
from restante_agent.protocol.transport import (
    AsyncNotificationStream,
    AsyncTransport,
    NotificationStream,
    Transport,
)
from restante_agent.resources import Api, R
from restante_agent.resources.ask import ask, wait_for_result
from restante_agent.resources.base import Call
from restante_agent.resources.endpoints import (
    Async,
    Blocking,
    Mode,
    await_endpoints,
    get_async_class,
    show_result_type,
)
from restante_agent.resources.requests import build_get
from restante_agent.types.stream import Frame

P = ParamSpec("P")
T = TypeVar("T")


def _blocking_wait(
    start: Callable[Concatenate[ApiSession, P], Exchange[T]],
) -> Callable[Concatenate[Any, P], T]:
    @wraps(show_result_type(start))
    def method(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> T:
        client = self.with_options(retry=NO_RETRY)
        exchange = call_with_usage(start, client.session, *args, **kwargs)
        with get_handler_context().waiting():
            return client._run(exchange)  # noqa: SLF001 - this is a method of the client

    return method


def _async_wait(
    start: Callable[Concatenate[ApiSession, P], Exchange[T]],
) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]:
    @wraps(show_result_type(start))
    async def method(self: AsyncClient, /, *args: P.args, **kwargs: P.kwargs) -> T:
        client = self.with_options(retry=NO_RETRY)
        exchange = call_with_usage(start, client.session, *args, **kwargs)
        with get_handler_context().waiting():
            return await client._run(exchange)  # noqa: SLF001 - this is a method of the client

    return method


def _resume(exchange: Exchange[T], reply: Reply | RestanteError) -> Send | Pause | Authorize | Sign:
    """Return the next step. A step's error is raised inside the exchange, which may retry it."""
    return exchange.throw(reply) if isinstance(reply, RestanteError) else exchange.send(reply)


class _Resources:
    """The connections and locks of a `Client` in one process."""

    def __init__(self, open_transport: Callable[[], Transport]) -> None:
        self.transport = open_transport()
        self.token_lock, self.key_lock = Lock(), Lock()


class _AsyncResources:
    """The connections and locks of an `AsyncClient` in one event loop."""

    def __init__(self, open_transport: Callable[[], AsyncTransport]) -> None:
        self.transport = open_transport()
        self.token_lock, self.key_lock = anyio.Lock(), anyio.Lock()

    async def aclose(self) -> None:
        await self.transport.aclose()


class _BaseClient(Api[Mode]):
    @abstractmethod
    def perform(self, call: Call[Any]) -> Any:
        """Send a `Call` and return its result. Only the SDK itself needs this."""

    def _send(self, call: Call[Any]) -> Any:
        return self.perform(call)

    def _open_stream(self, after_cursor: int | None, silence_seconds: float) -> Exchange[object]:
        headers = {"accept": "text/event-stream", "cache-control": "no-store"}
        request = build_get(self._path("subscribe"), after_cursor=after_cursor)
        session = replace(self.session, read_seconds=silence_seconds)
        return session.exchange(replace(request, headers=headers, stream=True))

    @classmethod
    def from_environment(cls, **options: Any) -> Self:
        """Create a client from RESTANTE_URL, RESTANTE_CLIENT_ID and RESTANTE_CLIENT_SECRET.

        Without a secret, it uses the login that `restante-agent login` saved. `options` are passed
        to the constructor.

        Raises:
            ConfigurationError: A variable is missing, or not exactly one saved login matches.

        """
        return cls(**{**read_environment(state_dir=options.get("state_dir")), **options})

    def with_options(
        self, *, retry: RetryPolicy | None = None, read_seconds: float | None = None
    ) -> Self:
        """Return a copy with another retry policy or read timeout. It shares connections and tokens."""
        client, session = copy.copy(self), self.session
        read_seconds = session.read_seconds if read_seconds is None else read_seconds
        client.session = replace(session, retry=retry or session.retry, read_seconds=read_seconds)
        return client

    @property
    def agent_id(self) -> str:
        """The agent whose inbox this client uses. Raises ConfigurationError if there is none."""
        return self.session.require_agent_id()

    @property
    def server_version(self) -> str | None:
        """The `Restante-Version` header of the latest response, or None before the first."""
        return self.session.shared.server_version

    def forget_tokens(self) -> None:
        """Clear the cached access tokens, so that the next call fetches a new one."""
        self.session.shared.tokens.clear()


class Client(_BaseClient[Blocking]):
    """A thread-safe API client that fetches tokens, signs requests and retries automatically.

    >>> client = Client("https://inbox.example", "agt_...", "secret")
    >>> claim = client.claim(limit=1)

    Every call raises a subclass of `RestanteError` if it still fails after its retries. A forked or
    unpickled client opens its own connections.

    Args:
        base_url: The server's origin. It must use https, except on loopback.
        client_id: The ID of an agent or a service.
        client_secret: Its secret.
        login: A saved login from `find_login`, instead of an ID and a secret.
        scope: Space-separated scopes for every token. By default, each call gets what it needs.
        agent_id: The inbox to use. It defaults to `client_id` for an agent.
        sign: Whether to sign requests (RFC 9421), or a key to sign them with. None starts signing
            when the server requires it.
        state_dir: Where to save issued signing keys. The default is the user's state directory.
        retry: The retry policy for each call.
        read_seconds: The read timeout, in addition to the wait of a long poll.
        proxy: The URL of a proxy, or "" to connect directly. By default, HTTPS_PROXY and NO_PROXY
            apply. Loopback is always reached directly.
        ca_file: A PEM file of CA certificates to trust, besides the system's and RESTANTE_CA_FILE.
            The default is the file that was saved with `login`.
        transport: Replaces the network in tests.
        random: Replaces the source of jitter in tests.
        monotonic: Replaces the monotonic clock in tests.
        wall: Replaces the wall clock in tests.
        sleep: Replaces the wait between retries in tests.

    Raises:
        ConfigurationError: The URL, the credentials, the proxy or a CA file is invalid.

    """

    def __init__(
        self,
        base_url: str,
        client_id: str = "",
        client_secret: str = "",
        *,
        login: SavedLogin | None = None,
        scope: str | None = None,
        agent_id: str | None = None,
        sign: bool | SigningKey | None = None,
        state_dir: Path | None = None,
        retry: RetryPolicy | None = None,
        read_seconds: float = 15.0,
        proxy: str | None = None,
        ca_file: Path | str | None = None,
        transport: httpx2.BaseTransport | None = None,
        random: Random | None = None,
        monotonic: Callable[[], float] = clock.elapsed_seconds,
        wall: Callable[[], float] = time.time,
        sleep: Callable[[float], None] = clock.sleep,
    ) -> None:
        credentials = _build_credentials(client_id, client_secret, scope, login, monotonic, wall)
        self.session = _build_session(
            base_url, credentials, agent_id, sign, retry, read_seconds, random, monotonic=monotonic
        )
        ca_file = ca_file or (login.ca_file if login else None)
        route = find_route(self.session.base_url, proxy, ca_file)
        open_transport = partial(Transport, transport, monotonic, route=route)
        self._resources = ProcessLocal(partial(_Resources, open_transport))
        self._key_file = _open_key_file(self.session, state_dir)
        self._monotonic, self._wall, self._sleep = monotonic, wall, sleep

    ask = _blocking_wait(ask)
    wait_for_result = _blocking_wait(wait_for_result)

    @contextmanager
    def subscribe(
        self, *, after_cursor: int | None = None, silence_seconds: float = 75.0
    ) -> Iterator[NotificationStream]:
        """Open a stream of frames that announce new events. Claim or read to get them.

        Iteration raises `TimedOut` after `silence_seconds` without data.
        """
        streams: list[httpx2.Response] = []
        try:
            self._run(self._open_stream(after_cursor, silence_seconds), streams)
            yield NotificationStream(streams[-1])
        finally:
            for response in streams:
                response.close()

    def perform(self, call: Call[T]) -> T:
        """Send a `Call` and return its result."""
        return self._run(call.exchange(self.session))

    def close(self) -> None:
        """Close this process's connections."""
        self._resources.get().transport.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _run(self, exchange: Exchange[T], streams: list[httpx2.Response] | None = None) -> T:
        reply: Reply | RestanteError = None
        with closing(exchange):
            while True:
                try:
                    step = _resume(exchange, reply)
                except StopIteration as stop:
                    result: T = stop.value
                    return result
                match step:
                    case Send():
                        reply = self._resources.get().transport.send(step, streams)
                    case Pause():
                        self._sleep(step.seconds)
                        reply = None
                    case Authorize() | Sign():
                        reply = self._get_credential(step)

    def _get_credential(self, step: Authorize | Sign) -> Reply | RestanteError:
        try:
            if isinstance(step, Sign):
                return self._get_signer(step)
            return self._get_token(step)
        except RestanteError as error:
            return error

    def _get_token(self, step: Authorize) -> str:
        if token := self.session.get_cached_token(step, self._monotonic()):
            return token
        with self._resources.get().token_lock:
            if token := self.session.get_cached_token(step, self._monotonic()):
                return token
            return self._run(self.session.fetch_token(step.scope, step.rejected)).value

    def _get_signer(self, step: Sign) -> Signer | None:
        now = self._wall()
        if signer := self.session.shared.signing.get_signer(now, step.rejected):
            return signer
        with self._resources.get().key_lock:
            return self._run(self.session.fetch_signer(self._key_file, now, step.rejected))


class FrameStream(Protocol):
    """An open notification stream, as `AsyncApi.subscribe` yields it."""

    @property
    def retry_ms(self) -> int | None: ...
    def __aiter__(self) -> AsyncIterator[Frame]: ...
    def abort(self) -> None: ...


@await_endpoints
class AsyncApi(_BaseClient[Async], ABC):
    """The API's methods as coroutines."""

    def _open(self, kind: type[R]) -> R:
        return super()._open(cast("type[R]", get_async_class(kind)))

    @abstractmethod
    def subscribe(
        self, *, after_cursor: int | None = None, silence_seconds: float = 75.0
    ) -> AbstractAsyncContextManager[FrameStream]:
        """Open the notification stream."""


class AsyncClient(AsyncApi):
    """An async API client with the same arguments and methods as `Client`, for any event loop."""

    def __init__(
        self,
        base_url: str,
        client_id: str = "",
        client_secret: str = "",
        *,
        login: SavedLogin | None = None,
        scope: str | None = None,
        agent_id: str | None = None,
        sign: bool | SigningKey | None = None,
        state_dir: Path | None = None,
        retry: RetryPolicy | None = None,
        read_seconds: float = 15.0,
        proxy: str | None = None,
        ca_file: Path | str | None = None,
        transport: httpx2.AsyncBaseTransport | None = None,
        random: Random | None = None,
        monotonic: Callable[[], float] = clock.elapsed_seconds,
        wall: Callable[[], float] = time.time,
        sleep: Callable[[float], Awaitable[None]] = clock.sleep_async,
    ) -> None:
        credentials = _build_credentials(client_id, client_secret, scope, login, monotonic, wall)
        self.session = _build_session(
            base_url, credentials, agent_id, sign, retry, read_seconds, random, monotonic=monotonic
        )
        ca_file = ca_file or (login.ca_file if login else None)
        route = find_route(self.session.base_url, proxy, ca_file)
        open_transport = partial(AsyncTransport, transport, monotonic, route=route)
        self._resources = LoopLocal(
            partial(_AsyncResources, open_transport), _AsyncResources.aclose
        )
        self._key_file = _open_key_file(self.session, state_dir)
        self._monotonic, self._wall, self._sleep = monotonic, wall, sleep

    ask = _async_wait(ask)
    wait_for_result = _async_wait(wait_for_result)

    @asynccontextmanager
    async def subscribe(
        self, *, after_cursor: int | None = None, silence_seconds: float = 75.0
    ) -> AsyncIterator[AsyncNotificationStream]:
        """Open the notification stream like `Client.subscribe`. Iterate over it with ``async for``."""
        streams: list[httpx2.Response] = []
        try:
            await self._run(self._open_stream(after_cursor, silence_seconds), streams)
            yield AsyncNotificationStream(streams[-1])
        finally:
            with anyio.CancelScope(shield=True):
                for response in streams:
                    await response.aclose()

    async def perform(self, call: Call[T]) -> T:
        """Send a `Call` and return its result."""
        return await self._run(call.exchange(self.session))

    async def aclose(self) -> None:
        """Close this event loop's connections."""
        await (await self._resources.get()).aclose()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def _run(self, exchange: Exchange[T], streams: list[httpx2.Response] | None = None) -> T:
        reply: Reply | RestanteError = None
        with closing(exchange):
            while True:
                try:
                    step = _resume(exchange, reply)
                except StopIteration as stop:
                    result: T = stop.value
                    return result
                match step:
                    case Send():
                        reply = await (await self._resources.get()).transport.send(step, streams)
                    case Pause():
                        await self._sleep(step.seconds)
                        reply = None
                    case Authorize() | Sign():
                        reply = await self._get_credential(step)

    async def _get_credential(self, step: Authorize | Sign) -> Reply | RestanteError:
        try:
            if isinstance(step, Sign):
                return await self._get_signer(step)
            return await self._get_token(step)
        except RestanteError as error:
            return error

    async def _get_token(self, step: Authorize) -> str:
        if token := self.session.get_cached_token(step, self._monotonic()):
            return token
        async with (await self._resources.get()).token_lock:
            if token := self.session.get_cached_token(step, self._monotonic()):
                return token
            return (await self._run(self.session.fetch_token(step.scope, step.rejected))).value

    async def _get_signer(self, step: Sign) -> Signer | None:
        now = self._wall()
        if signer := self.session.shared.signing.get_signer(now, step.rejected):
            return signer
        async with (await self._resources.get()).key_lock:
            return await self._run(self.session.fetch_signer(self._key_file, now, step.rejected))


class BlockingAdapter(AsyncApi):
    """Gives a `Client` the async interface. Its coroutines block and never suspend."""

    def __init__(self, client: Client) -> None:
        self._client, self.session = client, client.session

    def with_options(
        self, *, retry: RetryPolicy | None = None, read_seconds: float | None = None
    ) -> Self:
        return type(self)(self._client.with_options(retry=retry, read_seconds=read_seconds))

    async def perform(self, call: Call[T]) -> T:
        return self._client.perform(call)

    @asynccontextmanager
    async def subscribe(
        self, *, after_cursor: int | None = None, silence_seconds: float = 75.0
    ) -> AsyncIterator[FrameStream]:
        with self._client.subscribe(
            after_cursor=after_cursor, silence_seconds=silence_seconds
        ) as stream:
            yield _BlockingFrameStream(stream)


class _BlockingFrameStream:
    def __init__(self, stream: NotificationStream) -> None:
        self._stream = stream

    @property
    def retry_ms(self) -> int | None:
        return self._stream.retry_ms

    async def __aiter__(self) -> AsyncIterator[Frame]:
        for frame in self._stream:
            yield frame

    def abort(self) -> None:
        self._stream.abort()


def run_blocking(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends in the calling thread, without an event loop."""
    with closing(coroutine):
        try:
            coroutine.send(None)
        except StopIteration as stop:
            result: T = stop.value
            return result
    raise RuntimeError("The coroutine suspended, so it needs an event loop.")


def read_environment(
    environ: Mapping[str, str] | None = None, *, state_dir: Path | None = None
) -> dict[str, Any]:
    """Return a client's constructor arguments from the environment, or from a saved login.

    Logins are looked up in `state_dir`, RESTANTE_STATE_DIR or the user's state directory.
    """
    environ = os.environ if environ is None else environ
    url, client_id = environ.get("RESTANTE_URL", ""), environ.get("RESTANTE_CLIENT_ID", "")
    if secret := environ.get("RESTANTE_CLIENT_SECRET"):
        missing = [name for name in ("RESTANTE_URL", "RESTANTE_CLIENT_ID") if not environ.get(name)]
        if missing:
            raise ConfigurationError(
                f"The environment has no {' or '.join(missing)}. Set RESTANTE_URL,"
                " RESTANTE_CLIENT_ID and RESTANTE_CLIENT_SECRET. For the demo server, run"
                " `source instance/demo-agent.env`."
            )
        return {"base_url": url, "client_id": client_id, "client_secret": secret}
    if state_dir is None and environ.get("RESTANTE_STATE_DIR"):
        state_dir = Path(environ["RESTANTE_STATE_DIR"])
    login = find_login(url or None, client_id or None, base=state_dir, environ=environ)
    return {"base_url": login.base_url, "login": login, "state_dir": state_dir}


def _build_credentials(
    client_id: str,
    client_secret: str,
    scope: str | None,
    login: SavedLogin | None,
    monotonic: Callable[[], float],
    wall: Callable[[], float],
) -> ClientCredentials | LoginCredentials:
    if login is None:
        if not client_id or not client_secret:
            raise ConfigurationError("client_id and client_secret must not be empty.")
        for name, value in (("ID", client_id), ("secret", client_secret)):
            if not (value.isascii() and value.isprintable()):
                raise ConfigurationError(
                    f"The client {name} (RESTANTE_CLIENT_{name.upper()}) contains "
                    "a line break or another invalid character. Copy it again."
                )
        return ClientCredentials(client_id, client_secret, scope)
    if client_secret or scope is not None:
        raise ConfigurationError(
            "The login argument cannot be combined with client_secret or scope. A saved login has "
            "its own scopes."
        )
    return LoginCredentials(login, monotonic, wall)


def _build_session(
    base_url: str,
    credentials: ClientCredentials | LoginCredentials,
    agent_id: str | None,
    sign: bool | SigningKey | None,  # noqa: FBT001 - the constructor's keyword argument
    retry: RetryPolicy | None,
    read_seconds: float,
    random: Random | None,
    *,
    monotonic: Callable[[], float],
) -> ApiSession:
    base_url = validate_base_url(base_url)
    if isinstance(credentials, LoginCredentials) and credentials.store.base_url != base_url:
        raise ConfigurationError(f"The login is for {credentials.store.base_url}, not {base_url}.")
    if agent_id is None and credentials.principal_id.startswith("agt_"):
        agent_id = credentials.principal_id
    if isinstance(sign, SigningKey):
        signing = SigningState(enabled=True, own_key=sign)
    else:
        signing = SigningState(enabled=sign)
    return ApiSession(
        base_url=base_url,
        credentials=credentials,
        agent_id=agent_id,
        retry=retry or RetryPolicy(),
        read_seconds=read_seconds,
        random=random or Jitter(),
        monotonic=monotonic,
        shared=SharedState(signing),
    )


def _open_key_file(session: ApiSession, state_dir: Path | None) -> SigningKeyFile | None:
    """Return the file for server-issued signing keys, and enable signing if it already exists."""
    signing = session.shared.signing
    if not session.is_agent or signing.own_key is not None or signing.enabled is False:
        return None
    directory = state_directory(session.base_url, session.credentials.principal_id, state_dir)
    key_file = SigningKeyFile(directory / "signing-key.json")
    if signing.enabled is None and os.path.exists(key_file.path):  # noqa: PTH110 - Path.exists raises for an unreadable directory
        signing.enabled = True
    return key_file
