"""Answer an MCP client while the server cannot be reached, and tell the model what to do next.

A client asks for the tools once, and gives up for the whole session if that fails. So the proxy
saves the server's instructions and tool list, and answers with the saved ones during server downtime.
"""

from __future__ import annotations

import json
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

from restante_agent._internal.files import write_private
from restante_agent._internal.http import RetryPolicy
from restante_agent._internal.logs import log
from restante_agent.errors import (
    TRANSIENT_ERRORS,
    PayloadTooLarge,
    RateLimited,
    RestanteError,
    Unreachable,
)
from restante_agent.version import __version__

HANDSHAKE_VERSIONS = ("2025-11-25", "2025-06-18", "2025-03-26")
_SAVED_FIELDS = ("instructions", "tools")
_NO_INSTRUCTIONS = "You have a Restante inbox. Its tools appear when its server can be reached."


class SavedCatalog:
    """The instructions and tools that the server sent last, in a file that proxies may share."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._fields: dict[str, Any] = {}
        with suppress(OSError, ValueError, TypeError):
            self._fields = {**json.loads(path.read_bytes())}

    @property
    def has_tools(self) -> bool:
        return "tools" in self._fields

    def save(self, result: dict[str, Any]) -> None:
        """Keep the instructions or the tools of a result, if it has any."""
        fields = self._fields | {name: result[name] for name in _SAVED_FIELDS if name in result}
        if fields != self._fields:
            self._fields = fields
            try:
                write_private(self._path, json.dumps(fields).encode())
            except OSError as error:
                log.warning("Cannot save the list of tools error=%s", error)

    def answer(self, method: str, params: dict[str, Any]) -> dict[str, Any] | None:
        """Return the result for a request of the handshake, or None for any other request.

        `server/discover` is left to fail. Clients then fall back to `initialize`, after which the
        proxy can announce new tools without a subscription.
        """
        if method == "initialize":
            asked = params.get("protocolVersion")
            return {
                "protocolVersion": asked if asked in HANDSHAKE_VERSIONS else HANDSHAKE_VERSIONS[0],
                "capabilities": {"tools": {"listChanged": True}},
                "serverInfo": {"name": "restante", "version": __version__},
                "instructions": self._fields.get("instructions", _NO_INSTRUCTIONS),
            }
        if method == "tools/list":
            return {"tools": self._fields.get("tools", []), "ttlMs": 0, "cacheScope": "private"}
        return {} if method == "ping" else None


def had_no_effect(error: RestanteError) -> bool:
    """Return whether a temporary failure certainly came before the server ran the call."""
    never_sent = isinstance(error, Unreachable) and not error.may_have_happened
    return never_sent or isinstance(error, RateLimited)


class RetryIfNoEffect(RetryPolicy):
    """Retries only requests that the server has not run, because a tool may not be idempotent."""

    def wait_before(
        self, attempt: int, error: RestanteError, *, waited_seconds: float, random: Random
    ) -> float | None:
        if not had_no_effect(error):
            return None
        return super().wait_before(attempt, error, waited_seconds=waited_seconds, random=random)


def build_tool_error(error: RestanteError, message: str) -> dict[str, Any]:
    """Return a failed `CallToolResult`, with the same fields as the server's own."""
    if had_no_effect(error):
        step = (
            "Nothing was changed. Repeat the same call in a few seconds. If it keeps failing, "
            "tell your user."
        )
    elif isinstance(error, TRANSIENT_ERRORS):
        step = (
            "The call may have taken effect. Wait a few seconds. After claim, call held to see "
            "what you hold. Repeat any other call unchanged, but note that a message without an "
            "idempotency_key is then sent again."
        )
    elif isinstance(error, PayloadTooLarge):
        step = "Nothing was changed. Call the same tool with a smaller value, such as a summary."
    else:
        step = "Nothing was changed, and a retry will not help. Stop and tell your user this error."
    return {
        "content": [{"type": "text", "text": f"error: {message}\nnext: {step}"}],
        "structuredContent": {"error": message, "next": step},
        "isError": True,
    }
