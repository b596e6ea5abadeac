"""Schedule random kills by progress instead of time, so that none comes after the run ends."""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field


@dataclass
class KillSchedule:
    """Planned kills, each due at a progress from 0 to 1. `done` lists the completed ones."""

    plan: list[tuple[float, str]]
    actions: Mapping[str, Callable[[], str]]
    say: Callable[[str], None]
    done: list[str] = field(default_factory=list)

    @classmethod
    def draw(
        cls,
        numbers: Mapping[str, int],
        actions: Mapping[str, Callable[[], str]],
        *,
        seed: int,
        say: Callable[[str], None],
    ) -> KillSchedule:
        """As many of each kind as `numbers` says, all before the last tenth of the work."""
        draw = random.Random(seed)
        plan = [(draw.uniform(0.02, 0.9), kind) for kind, n in numbers.items() for _ in range(n)]
        return cls(sorted(plan), actions, say)

    def due(self, progress: float) -> None:
        """Perform at most one due kill, so that work continues between kills."""
        if self.plan and self.plan[0][0] <= progress:
            _, kind = self.plan.pop(0)
            self.done.append(self.actions[kind]())
            self.say(f"{progress:4.0%} done: killed {self.done[-1]}")
