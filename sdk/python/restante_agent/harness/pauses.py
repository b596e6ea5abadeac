"""The pauses between wakes, which grow while the agent claims nothing. They survive restarts."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from restante_agent.api_types import Stats
from restante_agent.auth.files import write_private

FIRST_PAUSE_SECONDS = 30.0
MAX_PAUSE_SECONDS = 3600.0


@dataclass(frozen=True, slots=True)
class _LastWake:
    """The latest wake that no claim has followed, and the inbox's counts at that time."""

    unix_time: float
    pause_seconds: float
    epoch: str
    pending: int
    taken: int


class WakePauses:
    """The pause of one agent, saved in `path`. `wall` returns the Unix time.

    The server does not announce claims, so they are inferred from the inbox's counts. An event that
    is cancelled or expires looks like a claim. A claim that is released before the next count goes
    unnoticed. Methods raise OSError if the file cannot be written.
    """

    def __init__(self, path: Path, wall: Callable[[], float]) -> None:
        self._path, self._wall = path, wall

    @property
    def pause_seconds(self) -> float:
        """The length of the current pause, or 0 if something was claimed since the last wake."""
        last = self._load()
        return 0.0 if last is None else last.pause_seconds

    def seconds_left(self) -> float:
        """Return the seconds until the next wake is allowed, or 0."""
        if (last := self._load()) is None:
            return 0.0
        now = self._wall()
        if now < last.unix_time:  # The clock was set back, which must not extend the pause.
            self._save(last := replace(last, unix_time=now))
        return max(0.0, last.unix_time + last.pause_seconds - now)

    def reset_if_claimed(self, stats: Stats, *, claimable: int) -> None:
        """End the pause if the whole inbox's `stats` show a claim, or nothing is `claimable`."""
        if (last := self._load()) is None:
            return
        is_exact = not stats.raw.get("capped")
        if (
            not claimable
            or stats.epoch != last.epoch
            or stats.pending < last.pending
            or (is_exact and _count_taken(stats, stats.head) > last.taken)
        ):
            self._path.unlink(missing_ok=True)

    def record_wake(self, stats: Stats, *, head: int) -> None:
        """Start the next pause.

        `head` must have been read after `stats`. The server reads `stats.head` before it counts, so
        an event that was published in between would later look like a claim.
        """
        pause = min(MAX_PAUSE_SECONDS, max(FIRST_PAUSE_SECONDS, 2 * self.pause_seconds))
        taken = _count_taken(stats, head)
        self._save(_LastWake(self._wall(), pause, stats.epoch, stats.pending, taken))

    def _load(self) -> _LastWake | None:
        try:
            saved = json.loads(self._path.read_bytes())
            times = float(saved["unix_time"]), float(saved["pause_seconds"])
            return _LastWake(*times, saved["epoch"], int(saved["pending"]), int(saved["taken"]))
        except (FileNotFoundError, ValueError, KeyError, TypeError):
            return None

    def _save(self, last: _LastWake) -> None:
        write_private(self._path, json.dumps(asdict(last)).encode())


def _count_taken(stats: Stats, head: int) -> int:
    """Count the events that are claimed or finished. An event can start in quarantine."""
    return head - stats.pending - stats.quarantined
