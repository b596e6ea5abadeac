"""The MCP annotations of each tool. Clients use them to decide when to ask for approval."""

from __future__ import annotations

from mcp.types import ToolAnnotations


def _writes(*, destructive: bool, idempotent: bool) -> ToolAnnotations:
    return ToolAnnotations(
        read_only_hint=False, destructive_hint=destructive, idempotent_hint=idempotent
    )


_READS = ToolAnnotations(read_only_hint=True, destructive_hint=False, idempotent_hint=True)
# Ending a lease cannot be undone. Even a release can use up the event's last attempt.
_ENDS_LEASE = _writes(destructive=True, idempotent=True)
_ADDS = _writes(destructive=False, idempotent=False)

TOOL_HINTS = {
    **dict.fromkeys(("wait", "held", "receipt", "memory_get", "memory_list", "read_more"), _READS),
    **dict.fromkeys(("ack", "release", "reject", "turn"), _ENDS_LEASE),
    **dict.fromkeys(("claim", "renew", "publish"), _ADDS),
    "memory_put": _writes(destructive=True, idempotent=False),  # Each write makes a new version.
    "memory_delete": _writes(destructive=True, idempotent=True),
}
