"""Decide which event types a source publishes.

A pattern is an event type, with or without its scheme's prefix: `github.push` or `push`. A final
`*` matches any ending, as in `stripe.invoice.*`. A GitHub pattern may also name the action, as in
`github.issues.opened`.
"""

from __future__ import annotations

from collections.abc import Sequence

from restante.errors import ValidationFailed
from restante.sources.schemes import MAX_TYPE_LENGTH, Delivery, Scheme

MAX_PATTERNS = 100


def check_patterns(patterns: Sequence[str]) -> list[str]:
    """Return the patterns without repeats and surrounding spaces, or raise ValidationFailed."""
    if not 1 <= len(patterns) <= MAX_PATTERNS:
        raise ValidationFailed.at(
            "/types", f"must have 1 to {MAX_PATTERNS} items. To publish every type, leave it out"
        )
    stripped = [pattern.strip() for pattern in patterns]
    for index, pattern in enumerate(stripped):
        if not 1 <= len(pattern) <= MAX_TYPE_LENGTH or not pattern.isprintable():
            raise ValidationFailed.at(
                f"/types/{index}", f"must be 1 to {MAX_TYPE_LENGTH} printable characters"
            )
        if "*" in pattern[:-1] or "," in pattern:
            raise ValidationFailed.at(
                f"/types/{index}",
                "must be one event type, such as github.push, and may have * only at its end",
            )
    return list(dict.fromkeys(stripped))


def is_wanted(patterns: Sequence[str], scheme: Scheme, delivery: Delivery) -> bool:
    """Return whether one of the patterns matches the delivery."""
    names = [delivery.type, *([f"{delivery.type}.{delivery.action}"] if delivery.action else [])]
    prefix = scheme.type_prefix
    return any(
        name.startswith(full[:-1]) if full.endswith("*") else name == full
        for full in (prefix + pattern.removeprefix(prefix) for pattern in patterns)
        for name in names
    )
