"""Compare two texts line by line with a fixed amount of work.

This uses the algorithm of E. Myers, "An O(ND) Difference Algorithm and Its Variations" (1986).
`difflib` cannot be interrupted, and its worst case is cubic in the number of lines.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import islice

MAX_COMPARISONS = 200_000
MAX_LINES = 400
MAX_LINE_CHARACTERS = 400
CONTEXT_LINES = 2
_GAP = ("", "…")
Change = tuple[range, range]
"""The numbers of consecutive old lines, and of the new lines that replace them."""
_Edit = tuple["_Edit | None", int, int, int, int]
"""The previous edit, and the positions (x, y) before and after this one."""


@dataclass(frozen=True, slots=True)
class LineDiff:
    """The lines to show, each as ("added", "removed" or "", text).

    `coarse` means that the texts differ too much to be compared. Everything between their common
    start and end is then one block, of which the start is shown.
    """

    lines: list[tuple[str, str]]
    coarse: bool = False


def diff_lines(before: str, after: str) -> LineDiff:
    """Return up to MAX_LINES changed and surrounding lines. Trailing commas are ignored."""
    old, new = before.split("\n"), after.split("\n")
    old_keys, new_keys = ([line.rstrip(",") for line in lines] for lines in (old, new))
    start = _count_equal(old_keys, new_keys)
    end = _count_equal(old_keys[start:][::-1], new_keys[start:][::-1])
    removed, added = range(start, len(old) - end), range(start, len(new) - end)
    if removed and added:
        changes = find_changes(old_keys[start : removed.stop], new_keys[start : added.stop], start)
    else:
        changes = [(removed, added)] if removed or added else []
    if changes is None:
        lines = []
        for kind, sign, text, numbers in (
            ("removed", "-", old, removed),
            ("added", "+", new, added),
        ):
            lines += [(kind, sign + text[number]) for number in numbers[: MAX_LINES // 2]]
            lines += [_GAP] if len(numbers) > MAX_LINES // 2 else []
    else:
        lines = list(islice(_with_context(old, new, changes), MAX_LINES + 1))
        lines[MAX_LINES:] = [_GAP] if len(lines) > MAX_LINES else []
    return LineDiff([(kind, line[:MAX_LINE_CHARACTERS]) for kind, line in lines], changes is None)


def find_changes(
    old: Sequence[object], new: Sequence[object], first: int = 0
) -> list[Change] | None:
    """Return a shortest list of changes, or None if that takes more than MAX_COMPARISONS steps.

    Lines are numbered from `first`.
    """
    # By diagonal (x - y): the furthest x reached, and the edits that led there as a linked list.
    furthest: dict[int, tuple[int, _Edit | None]] = {1: (0, None)}
    steps = 0
    for edits in range(len(old) + len(new) + 1):
        for diagonal in range(-edits, edits + 1, 2):
            adds = diagonal == -edits or (
                diagonal != edits and furthest[diagonal - 1][0] < furthest[diagonal + 1][0]
            )
            x, last = furthest[diagonal + 1 if adds else diagonal - 1]
            if not adds:
                x += 1
            y = x - diagonal
            if edits:
                last = (last, x, y - 1, x, y) if adds else (last, x - 1, y, x, y)
            steps += 1
            while x < len(old) and y < len(new) and steps <= MAX_COMPARISONS and old[x] == new[y]:
                x, y, steps = x + 1, y + 1, steps + 1
            if steps > MAX_COMPARISONS:
                return None
            if x >= len(old) and y >= len(new):
                return _merge_edits(last, first)
            furthest[diagonal] = (x, last)
    return None


def _merge_edits(last: _Edit | None, first: int) -> list[Change]:
    changes: list[Change] = []
    while last is not None:
        last, *positions = last
        from_x, from_y, to_x, to_y = (first + position for position in positions)
        if changes and (changes[-1][0].start, changes[-1][1].start) == (to_x, to_y):
            to_x, to_y = (lines.stop for lines in changes.pop())
        changes.append((range(from_x, to_x), range(from_y, to_y)))
    return changes[::-1]


def _count_equal(old: Sequence[str], new: Sequence[str]) -> int:
    unequal = (n for n, (a, b) in enumerate(zip(old, new, strict=False)) if a != b)
    return next(unequal, min(len(old), len(new)))


def _with_context(
    old: Sequence[str], new: Sequence[str], changes: Sequence[Change]
) -> Iterator[tuple[str, str]]:
    shown = 0
    for index, (removed, added) in enumerate(changes):
        following = changes[index + 1][1].start if index + 1 < len(changes) else len(new)
        yield from (
            ("", f" {s}") for s in new[max(shown, added.start - CONTEXT_LINES) : added.start]
        )
        yield from (("removed", f"-{old[number]}") for number in removed)
        yield from (("added", f"+{new[number]}") for number in added)
        shown = min(following, added.stop + CONTEXT_LINES)
        yield from (("", f" {line}") for line in new[added.stop : shown])
