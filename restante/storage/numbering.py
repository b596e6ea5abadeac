"""Count the events of an inbox, or the posts of a room, from their numbers.

A restore skips numbers (see `operations.restore`), so the difference between two numbers is not a
count of rows. All arithmetic on these numbers belongs here.
"""

from __future__ import annotations

from dataclasses import dataclass

import orjson
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.models.inbox import Inbox

SKIP_SIZE = 2**20
"""A restore raises the counters of inboxes and ordering keys by a multiple of this."""


@dataclass(frozen=True, slots=True)
class Numbering:
    """The numbers that were given to rows. Retention may have deleted some of those rows since.

    Attributes:
        counter: An inbox's `head`, or a room's `last_number`.
        skips: The `skips` column: a JSON list of the counter before and after each restore.
    """

    counter: int
    skips: str | None

    def list_ranges(self, after: int = 0) -> list[range]:
        """Return the used numbers that are greater than `after`, in ascending order."""
        pairs = orjson.loads(self.skips or "[]")
        starts = [0, *(raised for _, raised in pairs)]
        ends = [*(before for before, _ in pairs), self.counter]
        ranges = (range(max(a, after) + 1, b + 1) for a, b in zip(starts, ends, strict=True))
        return [numbers for numbers in ranges if numbers]

    def count(self, after: int = 0) -> int:
        """Return how many of the used numbers are greater than `after`."""
        return sum(map(len, self.list_ranges(after)))

    def count_skipped(self) -> int:
        """Return how many numbers all restores have skipped."""
        return self.counter - self.count()

    def advance(self, after: int, steps: int) -> int:
        """Return the number that is `steps` used numbers past `after`, or at most the counter."""
        if steps <= 0:
            return after
        for numbers in self.list_ranges(after):
            if steps <= len(numbers):
                return numbers[steps - 1]
            steps -= len(numbers)
        return self.counter

    def step_back(self, steps: int) -> int:
        """Return the used number that only `steps` others follow, or 0 if there are too few."""
        return self.advance(0, self.count() - steps)

    def has_skip_after(self, number: int) -> bool:
        """Return whether a restore has skipped any greater number."""
        return self.count(number) < self.counter - number

    def encode_skip(self, raised_counter: int) -> str:
        """Return the `skips` column for a counter that a restore raises."""
        pairs = [*orjson.loads(self.skips or "[]"), (self.counter, raised_counter)]
        return orjson.dumps(pairs).decode()


def load_numbering(session: Session, recipient_id: bytes) -> Numbering:
    """Return the sequence numbers that an inbox has used."""
    query = select(Inbox.head, Inbox.skips).filter_by(recipient_id=recipient_id)
    return Numbering(*session.execute(query).one())


def count_positions(after: int, last: int) -> int:
    """Return how many positions an ordering key has used above `after`, up to `last`.

    The result is exact for fewer than `SKIP_SIZE` events, which far exceeds the deduplication
    horizon within which a redrive relies on it.
    """
    return (last - after) % SKIP_SIZE
