"""Explain to the model why the proxy got no answer from the server, and what to do next."""

from __future__ import annotations

from random import Random
from typing import Any

from restante_agent._internal.http import RetryPolicy
from restante_agent.errors import (
    TRANSIENT_ERRORS,
    PayloadTooLarge,
    RateLimited,
    RestanteError,
    Unreachable,
)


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
