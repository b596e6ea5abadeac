"""The pauses between wakes, which grow while the agent claims nothing. They survive restarts."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import asdict, dataclass, fields, replace
from pathlib import Path

from restante_agent._internal.files import write_private

FIRST_PAUSE_SECONDS = 30.0
MAX_PAUSE_SECONDS = 3600.0


@dataclass(frozen=True, slots=True)
class _LastWake:
    """The latest wake that no claim has followed, and the server's time of the claim before it."""

    unix_time: float
    pause_seconds: float
    claimed_at: float


class WakePauses:
    """The pause of one agent, saved in `path`. `wall` returns the Unix time.

    `claimed_at` is the server's Unix time of the agent's last claim, or 0 if there is none. Methods
    raise OSError if the file cannot be written.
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

    def reset_if_claimed(self, claimed_at: float) -> None:
        """End the pause if the agent has claimed an event since the last wake."""
        if (last := self._load()) is not None and claimed_at > last.claimed_at:
            self._path.unlink(missing_ok=True)

    def record_wake(self, claimed_at: float) -> None:
        """Start the next pause."""
        pause = min(MAX_PAUSE_SECONDS, max(FIRST_PAUSE_SECONDS, 2 * self.pause_seconds))
        self._save(_LastWake(self._wall(), pause, claimed_at))

    def _load(self) -> _LastWake | None:
        try:
            saved = json.loads(self._path.read_bytes())
            return _LastWake(*(float(saved[field.name]) for field in fields(_LastWake)))
        except (FileNotFoundError, ValueError, KeyError, TypeError):
            return None

    def _save(self, last: _LastWake) -> None:
        write_private(self._path, json.dumps(asdict(last)).encode())
