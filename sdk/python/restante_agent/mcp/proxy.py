"""Forward an MCP client's JSON-RPC messages to `POST /mcp`, byte for byte and concurrently."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from typing import Any

import anyio
from anyio.abc import TaskGroup

from restante_agent._internal.clock import elapsed_seconds
from restante_agent._internal.http import Request
from restante_agent._internal.logs import log
from restante_agent.client import AsyncClient
from restante_agent.errors import TRANSIENT_ERRORS, RestanteError
from restante_agent.mcp.lease_keeper import LeaseKeeper
from restante_agent.mcp.offline import (
    HANDSHAKE_VERSIONS,
    RetryIfNoEffect,
    SavedCatalog,
    build_tool_error,
)
from restante_agent.resources.base import Call

TOOL_RETRY = RetryIfNoEffect(attempts=4, budget_seconds=10.0)
"""Few retries, because MCP clients cancel slow tool calls. The error tells the model to call again."""
MAX_WAIT_SECONDS = 60.0
"""No tool waits for longer than this."""
RESTORE_ATTEMPTS = 2
"""The proxy of a parallel call can hold the same lease, and exit during the first attempt."""
RECONNECT_SECONDS = 2.0
METHOD_NOT_FOUND, INTERNAL_ERROR = -32601, -32603
_ANSWER_TOOLS = ("ask", "receipt")
"""The tools that can return an answer together with a new lease for the event that asked."""
_VERSION_KEY = "io.modelcontextprotocol/protocolVersion"
_PLAIN_HEADER = re.compile(r"(?!=\?base64\?)[!-~]+")
_LIST_TOOLS = b'{"jsonrpc": "2.0", "id": 0, "method": "tools/list"}'


@dataclass(frozen=True, slots=True)
class Message:
    """A line from the client, with the fields that the proxy needs. The server validates it."""

    text: bytes
    id: int | str | None
    method: str
    params: dict[str, Any]
    is_notification: bool

    @classmethod
    def parse(cls, text: bytes) -> Message:
        try:
            body = _as_object(json.loads(text))
        except (ValueError, RecursionError):
            body = {}
        is_notification = "method" in body and "id" not in body
        params = _as_object(body.get("params"))
        return cls(text, _as_id(body.get("id")), str(body.get("method")), params, is_notification)

    @property
    def version(self) -> object:
        """The protocol revision that the message names itself, as it does since 2026-07-28."""
        return _as_object(self.params.get("_meta")).get(_VERSION_KEY)

    @property
    def tool(self) -> object:
        """The name of the tool that the message calls, or None."""
        return self.params.get("name") if self.method == "tools/call" else None


class Proxy:
    """Serves one MCP client.

    Args:
        client: Authenticates and signs the requests.
        leases: Receives the leases that tool results report.
        catalog: Answers the handshake while the server cannot.
        group: Runs each request as a task of its own.
        write: Sends one message to the client.
        query: The options for the tools, as query parameters.
        suggest_fix: Returns advice about the configuration for an error, or an empty string.
    """

    def __init__(
        self,
        client: AsyncClient,
        leases: LeaseKeeper,
        catalog: SavedCatalog,
        *,
        group: TaskGroup,
        write: Callable[[bytes], Awaitable[None]],
        query: Sequence[tuple[str, str]],
        suggest_fix: Callable[[RestanteError], str],
    ) -> None:
        self._client, self._leases, self._catalog = client, leases, catalog
        self._group, self._write, self._suggest_fix = group, write, suggest_fix
        self._query = tuple(query)
        self._version = HANDSHAKE_VERSIONS[0]
        self._running: dict[int | str | None, anyio.CancelScope] = {}
        self._offline = False

    def receive(self, line: bytes) -> None:
        """Start to handle a message. A notification ends here, because the server keeps no state."""
        message = Message.parse(line)
        if not message.is_notification:
            scope = self._running[message.id] = anyio.CancelScope()
            self._group.start_soon(self._serve, message, scope)
        elif message.method == "notifications/cancelled" and (
            running := self._running.get(_as_id(message.params.get("requestId")))
        ):
            running.cancel()

    async def _serve(self, message: Message, scope: anyio.CancelScope) -> None:
        # A cancelled claim runs to its end, because only its result names the leases to release.
        with nullcontext() if message.tool == "claim" else scope:
            try:
                response = await self._forward(message)
            except RestanteError as error:
                response = self._answer_locally(message, error)
        if self._running.get(message.id) is scope:
            del self._running[message.id]
        if not scope.cancel_called:
            await self._write(response)
        elif message.tool == "claim":
            self._leases.release(_get_lease_report(json.loads(response)).get("held", ()))

    async def _forward(self, message: Message) -> bytes:
        text, response = await (self._post if message.tool is None else self._call_tool)(message)
        result = _as_object(response.get("result"))
        self._catalog.save(result)
        self._version = result.get("protocolVersion", self._version)
        if response.get("id") is None:  # The server could not read the id.
            return json.dumps({**response, "id": message.id}).encode()
        # A payload keeps its sender's line breaks. In JSON, they are only white space.
        return text.replace(b"\n", b" ").replace(b"\r", b" ")

    async def _call_tool(self, message: Message) -> tuple[bytes, dict[str, Any]]:
        """Forward a tool call, and keep track of the leases that it takes, uses or ends."""
        leases = self._leases
        await leases.recover()
        await leases.resume_expired()
        if message.tool == "claim":
            return await self._post_claim(message)
        if message.tool == "held":  # Listing a lease does not count as using it.
            await leases.add_unanswered()
            return await self._post(message)
        may_claim = message.tool in _ANSWER_TOOLS and leases.can_claim
        post = self._post_claim if may_claim else self._post
        resumed = leases.list_resumed(message.text)
        while True:
            text, response = await post(message, _build_resumed(resumed))
            if not (refused := _get_lease_report(response).get("refused")):
                break
            # The machine may have slept during the call. A refused lease is unchanged.
            await leases.resume_expired(refused=refused)
            if (latest := resumed | leases.list_resumed(message.text)) == resumed:
                break
            resumed = latest
        leases.update(_get_lease_report(response))
        # An earlier proxy may have released the lease at its exit. A claim ID restores it.
        for _ in range(RESTORE_ATTEMPTS):
            if _get_lease_report(response).get("refused"):
                text, response = await self._post_claim(message, _build_resumed(resumed))
        return text, response

    async def _post_claim(
        self, message: Message, query: Sequence[tuple[str, str]] = ()
    ) -> tuple[bytes, dict[str, Any]]:
        """Forward a call that may take leases, and keep them."""
        async with self._leases.claiming() as claim_id:
            sent_at = elapsed_seconds()
            text, response = await self._post(message, [*query, ("claim_id", claim_id)])
            self._leases.add(_get_lease_report(response).get("held", ()), claim_id, sent_at)
        return text, response

    async def _post(
        self, message: Message, query: Sequence[tuple[str, str]] = ()
    ) -> tuple[bytes, dict[str, Any]]:
        is_tool = message.tool is not None
        request = Request(
            method="POST",
            path="/mcp",
            query=(*self._query, *query),
            rpc_message=message.text,
            headers=self._build_headers(message),
            hold_seconds=MAX_WAIT_SECONDS if is_tool else 0.0,
        )
        client = self._client.with_options(max_retries=TOOL_RETRY if is_tool else 0)
        text = await client.perform(Call(request, lambda response: response.content))
        return text, json.loads(text)

    def _build_headers(self, message: Message) -> dict[str, str]:
        headers = {
            "mcp-protocol-version": _encode_header(message.version or self._version),
            "mcp-method": _encode_header(message.method),
        }
        if name := message.params.get("name", message.params.get("uri")):
            headers["mcp-name"] = _encode_header(name)
        return headers

    def _answer_locally(self, message: Message, error: RestanteError) -> bytes:
        """Return the response to a request that the server did not answer."""
        text = f"{error} {self._suggest_fix(error)}".strip()
        log.warning("The request failed method=%.50s error=%s", message.method, text)
        result = None
        if message.tool is not None:
            result = build_tool_error(error, text)
        elif isinstance(error, TRANSIENT_ERRORS) or self._catalog.has_tools:
            result = self._catalog.answer(message.method, message.params)
            if message.method == "tools/list" and not (message.version or self._offline):
                self._offline = True
                self._group.start_soon(self._announce_tools_when_reachable)
        if result is None:
            code = METHOD_NOT_FOUND if message.method == "server/discover" else INTERNAL_ERROR
            return _encode(id=message.id, error={"code": code, "message": text})
        complete = {"resultType": "complete"} if message.version else {}
        return _encode(id=message.id, result=result | complete)

    async def _announce_tools_when_reachable(self) -> None:
        while self._offline:
            await anyio.sleep(RECONNECT_SECONDS)
            try:
                await self._forward(Message.parse(_LIST_TOOLS))
            except RestanteError as error:
                # Rejected credentials are not tried in a loop. The next tool call reports them.
                self._offline = isinstance(error, TRANSIENT_ERRORS)
            else:
                self._offline = False
                await self._write(_encode(method="notifications/tools/list_changed"))


def _get_lease_report(response: dict[str, Any]) -> dict[str, Any]:
    meta = _as_object(_as_object(response.get("result")).get("_meta"))
    return _as_object(meta.get("restante/leases"))


def _build_resumed(resumed: Mapping[str, str]) -> list[tuple[str, str]]:
    return [("resumed", f"{event_id}:{generations}") for event_id, generations in resumed.items()]


def _as_object(value: object) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def _as_id(value: Any) -> int | str | None:
    return value if type(value) in (int, str) else None


def _encode(**fields: object) -> bytes:
    return json.dumps({"jsonrpc": "2.0", **fields}).encode()


def _encode_header(value: object) -> str:
    """Return a header value, in MCP's `=?base64?...?=` form unless it is visible ASCII."""
    text = str(value)
    if _PLAIN_HEADER.fullmatch(text):
        return text
    return f"=?base64?{base64.b64encode(text.encode(errors='replace')).decode()}?="
