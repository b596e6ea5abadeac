"""Let random problems come and go. None that lasts is left unreported, and no subject floods."""

from __future__ import annotations

from collections import defaultdict
from itertools import pairwise
from random import Random

import orjson
import pytest

from restante.member_notifications.history import MessageHistory
from restante.reporting.alerts.alert import Problem

pytestmark = pytest.mark.quick
MINUTE, HOUR, DAY = 60, 3_600, 86_400
SPACING = (15 * MINUTE, HOUR, 4 * HOUR, DAY)
BURST = 14 * MINUTE
"""A message waits this long for an endless burst, if checks are a minute apart."""
START = 1_800_000_000


class Channel:
    """Stores the history as JSON between checks, as the notifier does."""

    def __init__(self) -> None:
        self.stored = b"{}"

    def check(self, now: float, alerts: list[Problem], *questions: Problem) -> list[str]:
        """Return the keys that were sent."""
        history, sent = MessageHistory.parse(self.stored), []
        if history.observe(questions, alerts, now):
            sent = history.pending
            history.mark_reported(now)
        self.stored = orjson.dumps(history)
        return sent


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_random_problems_are_reported_and_spaced(seed: int) -> None:
    random, channel = Random(seed), Channel()
    problems = {
        Problem(heading, f"{subject} {number}", subject): (start, end)
        for subject, start, end in (("a", 0.3, 0.3), ("b", 0.003, 0.03), ("c", 0.02, 0.005))
        for heading in ("Failing", "Quarantined")
        for number in range(2)
    }
    current, unreported = set[Problem](), dict[Problem, int]()
    sent_at, seen_at = defaultdict[str, list[int]](list), dict[str, int]()
    allowed_at, delayed, restarts = defaultdict[str, int](int), 0, 0
    for now in range(START, START + 3 * DAY, MINUTE):
        for problem, (start, end) in problems.items():
            if problem in current and random.random() < end:
                current.remove(problem)
                unreported.pop(problem, None)
            elif problem not in current and random.random() < start:
                current.add(problem)
                unreported[problem] = now
        for topic in {problem.topic for problem in current}:
            if now - seen_at.get(topic, now) > HOUR:
                sent_at[topic], allowed_at[topic], restarts = [], now, restarts + 1
            seen_at[topic] = now
        keys = channel.check(now, sorted(current))
        sent = [problem for problem in current if problem.key in keys]
        for topic in {problem.topic for problem in sent}:
            assert now >= allowed_at[topic], f"{topic} floods"
            sent_at[topic].append(now)
            allowed_at[topic] = now + SPACING[min(len(sent_at[topic]), len(SPACING)) - 1]
        for problem in sent:
            delayed += now - unreported.pop(problem) > BURST  # A repeat raises KeyError.
        for problem, since in unreported.items():
            assert now - max(since, allowed_at[problem.topic]) <= BURST, f"{problem} is unreported"
    assert min(delayed, restarts) >= 3


def test_problem_that_comes_and_goes_is_spaced_further_each_time() -> None:
    channel, problem = Channel(), Problem("Events failing", "a", "a")
    minutes = [
        minute
        for minute in range(3 * 24 * 60)
        if channel.check(START + minute * MINUTE, [problem] if minute % 6 < 3 else [])
    ]
    gaps = [(later - earlier) * MINUTE for earlier, later in pairwise(minutes)]
    assert [gap - gap % (15 * MINUTE) for gap in gaps] == [*SPACING, DAY]


def test_questions_are_never_delayed() -> None:
    channel = Channel()
    for number in range(10):
        question, now = Problem("Open questions", str(number)), START + number * MINUTE
        assert [channel.check(at, [], question) for at in (now, now + 5)] == [[], [question.key]]
