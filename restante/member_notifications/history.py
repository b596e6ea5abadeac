"""Remember which items a member was notified of, and collect a burst of new ones into one message."""

from __future__ import annotations

from dataclasses import dataclass, field

import orjson

FORGET_SECONDS = 15 * 60
"""An item that returns is new again only if it was gone for this long."""
MAX_WAITS = 12
"""The number of checks for which a message waits for the end of a burst."""


@dataclass(slots=True)
class ItemHistory:
    """The state that a channel keeps between checks.

    Attributes:
        reported: The keys of the reported items, each with the Unix time at which it disappeared,
            or None while it exists.
        pending: The keys that were not reported yet at the last check.
        waits: The number of checks for which the next message has waited.
    """

    reported: dict[str, float | None] = field(default_factory=dict)
    pending: list[str] = field(default_factory=list)
    waits: int = 0

    @classmethod
    def parse(cls, stored: bytes) -> ItemHistory:
        """Build a history from its JSON."""
        return cls(**orjson.loads(stored))

    def cover(self, keys: set[str]) -> None:
        """Record items that need no message, because the message about another stands for them.

        So a backlog is not reported as overdue just after its cause has been fixed.
        """
        self.reported |= dict.fromkeys(keys)

    def observe(self, keys: set[str], now: float, not_due: set[str]) -> bool:
        """Record which items exist now, and return whether to send the pending ones.

        A reported item stays reported while it is in `not_due`, so it is not sent after every sleep.
        """
        self.reported = {
            key: None if key in keys else min(gone_at or now, now)
            for key, gone_at in self.reported.items()
            if gone_at is None or now - gone_at < FORGET_SECONDS
        }
        new = keys - not_due - self.reported.keys()
        has_settled = new.issubset(self.pending) or self.waits >= MAX_WAITS
        self.pending, self.waits = sorted(new), self.waits + 1 if new else 0
        return bool(new) and has_settled

    def mark_reported(self) -> None:
        """Record that the receiver has accepted a message about the pending items."""
        self.reported |= dict.fromkeys(self.pending)
        self.pending, self.waits = [], 0
