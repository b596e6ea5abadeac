"""Notifying MCP clients that subscribe to the resource of open events."""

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

from restante_agent.api_types import Page
from restante_agent.client import AsyncClient
from restante_agent.errors import RestanteError
from restante_agent.mcp.leases import LeaseRegistry
from restante_agent.protocol.messages import NO_RETRY
from restante_agent.worker.doorbell import DoorbellListener
from restante_agent.worker.state import AsyncCondition, WorkerState

log = logging.getLogger("restante_agent")

PAGE_SIZE = 20
Context = ServerRequestContext[Any, Any]


class Subscriptions(InMemorySubscriptionBus):
    """Serves `subscriptions/listen` and the older `resources/subscribe` from the doorbell stream.

    The stream is opened on the first subscription.
    """

    def __init__(self, registry: LeaseRegistry, uri: str) -> None:
        super().__init__()
        self._registry, self._uri = registry, uri
        state = WorkerState(clock=registry.clock, random=Random(), changed=AsyncCondition())  # noqa: S311 - used only for jitter
        self._client = registry.client.with_options(retry=NO_RETRY)
        self._doorbell = DoorbellListener(self._client, state, on_update=self._notify_if_changed)
        self._subscribed = anyio.Event()
        self._counts: tuple[int, int, int] | None = None
        self._legacy_sessions: dict[int, tuple[object, ServerSession]] = {}

    async def read(self) -> Page:
        """Return the open events, and remember their counts to detect the next change."""
        client, projects = self._registry.client, self._registry.options.projects
        self._counts = await self._count(client)
        return await client.read(limit=PAGE_SIZE, status="open", projects=projects)

    def subscribe(self, listener: Callable[[ServerEvent], None]) -> Callable[[], None]:
        self._subscribed.set()
        return super().subscribe(listener)

    async def on_subscribe(self, context: Context, params: SubscribeRequestParams) -> EmptyResult:
        """Handle `resources/subscribe`, for protocol versions before 2026."""
        if str(params.uri) == self._uri:
            client = context.session.client_params  # One object per connection.
            self._legacy_sessions[id(client)] = (client, context.session)
            self._subscribed.set()
        return EmptyResult()

    async def on_unsubscribe(
        self, context: Context, params: UnsubscribeRequestParams
    ) -> EmptyResult:
        if str(params.uri) == self._uri:
            self._legacy_sessions.pop(id(context.session.client_params), None)
        return EmptyResult()

    async def run(self) -> None:
        """Listen to the doorbell stream, from the first subscription until cancelled."""
        await self._subscribed.wait()
        async with anyio.create_task_group() as group:
            group.start_soon(self._doorbell.watch_silence)
            await self._doorbell.run()

    async def _notify_if_changed(self) -> None:
        """Notify subscribers if the counts changed. Reading the events would mark them as read."""
        try:
            counts = await self._count(self._client)
        except RestanteError as error:
            log.info("Cannot count the open events error=%s", error)
            return
        previous, self._counts = self._counts, counts
        _, pending, claimed = counts
        if counts != previous and (previous is not None or pending or claimed):
            await self._notify()

    async def _count(self, client: AsyncClient) -> tuple[int, int, int]:
        stats = await client.stats(projects=self._registry.options.projects)
        return stats.head, stats.pending, stats.claimed

    async def _notify(self) -> None:
        await self.publish(ResourceUpdated(self._uri))
        for name, (_, session) in list(self._legacy_sessions.items()):
            try:
                await session.send_resource_updated(self._uri)
            except Exception:  # noqa: BLE001 - a closed connection can raise anything
                self._legacy_sessions.pop(name, None)
