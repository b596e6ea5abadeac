"""Compare an application's purchases with the events that its outbox produced."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence

from tests.end_to_end.acceptance.outbox_writers import Purchase


def audit(
    committed: Collection[Purchase], rolled_back: Collection[int], events: Sequence[Purchase]
) -> None:
    """Raise AssertionError unless each committed purchase is one event, in order for its key.

    Args:
        committed: The rows in the application's database.
        rolled_back: The numbers of the purchases that were rolled back.
        events: The payloads in the agent's inbox, by sequence number.
    """
    counts = Counter(event.number for event in events)
    _assert_none("were rolled back but published", counts.keys() & rolled_back)
    _assert_none("were published more than once", {n for n, count in counts.items() if count > 1})
    _assert_none("were lost", {row.number for row in committed} - counts.keys())
    _assert_none("match no committed row", {e.number for e in set(events) - set(committed)})
    versions: dict[int, int] = {}
    overtaken = set()
    for event in events:
        if event.version < versions.get(event.customer, 0):
            overtaken.add(event.number)
        versions[event.customer] = event.version
    _assert_none("were published out of order", overtaken)


def _assert_none(problem: str, numbers: Collection[int]) -> None:
    assert not numbers, f"{len(numbers)} purchases {problem}, such as {sorted(numbers)[:5]}."
