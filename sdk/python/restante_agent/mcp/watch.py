"""Tells harnesses that have subscribed that the open mail is another: it listens to the doorbell for them."""

from __future__ import annotations

import logging
from collections.abc import Callable
from random import Random
from typing import Any

import anyio
from mcp.server.context import ServerRequestContext
from mcp.server.session import ServerSession
from mcp.server.subscriptions import InMemorySubscriptionBus, ResourceUpdated, ServerEvent
from mcp.types import EmptyResult, SubscribeRequestParams, UnsubscribeRequestParams

from restante_agent.async_client import AsyncClient
from restante_agent.errors import RestanteError
from restante_agent.mcp.desk import Desk
from restante_agent.model.frame import Ready, Ring
from restante_agent.model.inbox import Page
from restante_agent.runtime.bell import Bell
from restante_agent.runtime.board import Board
from restante_agent.runtime.clock import SLICE_SECONDS, sleep_async
from restante_agent.runtime.listening import Listening
from restante_agent.wire.retry import NO_RETRY

log = logging.getLogger("restante_agent")

SHOWN_AT_ONCE = 20
Context = ServerRequestContext[Any, Any]


class Watch(InMemorySubscriptionBus):
    """A bus of the library's, for `subscriptions/listen`; `resources/subscribe` is what came before it.

    No stream is opened before somebody has subscribed.
    """

    def __init__(self, desk: Desk, uri: str) -> None:
        super().__init__()
        self._desk, self._uri = desk, uri
        board = Board(clock=desk.clock, random=Random(), changed=Bell())  # noqa: S311 - spreads waits
        self._client = desk.client.with_options(retry=NO_RETRY)
        self._listening = Listening(board, forget_tokens=desk.client.forget_tokens)
        self._board, self._stream_scope = board, anyio.CancelScope()
        self._wanted = anyio.Event()
        self._counts: tuple[int, int, int] | None = None
        self._older: dict[int, tuple[object, ServerSession]] = {}

    async def read(self) -> Page:
        """What is open; harnesses are told when it is no longer this."""
        client, projects = self._desk.client, self._desk.rules.projects
        self._counts = await self._count(client)
        return await client.read(limit=SHOWN_AT_ONCE, status="open", projects=projects)

    def subscribe(self, listener: Callable[[ServerEvent], None]) -> Callable[[], None]:
        self._wanted.set()
        return super().subscribe(listener)

    async def on_subscribe(self, context: Context, params: SubscribeRequestParams) -> EmptyResult:
        """`resources/subscribe`, of harnesses that speak a version before 2026."""
        if str(params.uri) == self._uri:
            who = context.session.client_params  # the same for as long as its connection
            self._older[id(who)] = (who, context.session)
            self._wanted.set()
        return EmptyResult()

    async def on_unsubscribe(
        self, context: Context, params: UnsubscribeRequestParams
    ) -> EmptyResult:
        if str(params.uri) == self._uri:
            self._older.pop(id(context.session.client_params), None)
        return EmptyResult()

    async def keep(self) -> None:
        """Listen for as long as it is not cancelled, from the first subscription on."""
        await self._wanted.wait()
        wait: float | None = 0.0
        async with anyio.create_task_group() as group:
            group.start_soon(self._close_silent_streams)
            while wait is not None:
                await sleep_async(wait)
                try:
                    wait = await self._one_stream()
                except RestanteError as error:
                    wait = self._listening.failed(error)
                self._listening.lost()

    async def _one_stream(self) -> float:
        silence = self._listening.silence_seconds
        with anyio.CancelScope() as self._stream_scope:
            async with self._client.subscribe(silence_seconds=silence) as stream:
                async for frame in stream:
                    wait = self._listening.heard(frame)
                    if wait is not None:
                        return wait
                    if isinstance(frame, Ready | Ring):
                        await self._look()
            return self._listening.ended(stream.retry_ms)
        return self._listening.ended(None)

    async def _close_silent_streams(self) -> None:
        # The socket's own timeout stops during a suspend, which usually breaks the connection.
        while True:
            await anyio.sleep(SLICE_SECONDS)
            deadline = self._board.stream_deadline
            if deadline is not None and deadline <= self._board.clock.monotonic():
                self._stream_scope.cancel()

    async def _look(self) -> None:
        """Notify subscribers if the counts changed. Reading the events would mark them as read."""
        try:
            counts = await self._count(self._client)
        except RestanteError as error:
            log.info("look-failed error=%s", error)
            return
        before, self._counts = self._counts, counts
        _, pending, claimed = counts
        if counts != before and (before is not None or pending or claimed):
            await self._tell()

    async def _count(self, client: AsyncClient) -> tuple[int, int, int]:
        stats = await client.stats(projects=self._desk.rules.projects)
        return stats.head, stats.pending, stats.claimed

    async def _tell(self) -> None:
        await self.publish(ResourceUpdated(self._uri))
        for name, (_, session) in list(self._older.items()):
            try:
                await session.send_resource_updated(self._uri)
            except Exception:  # noqa: BLE001 - whatever a connection that has ended raises
                self._older.pop(name, None)
