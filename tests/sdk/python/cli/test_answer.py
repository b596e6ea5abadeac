"""Which of a model's messages become its answer."""

from __future__ import annotations

import pytest

from restante_agent.runner.harnesses.answer import join_answer


@pytest.mark.parametrize(
    "text",
    [
        "I will read the diff",
        "Okay. Now let me check `src/prices.py`:",
        "I\u2019ll start by reading the diff, then the tests.",
        " ",
        "Done.",
    ],
)
def test_announcement_or_repetition_is_left_out(text: str) -> None:
    assert join_answer([text, "Done."]) == "Done."


@pytest.mark.parametrize(
    "text",
    [
        "Line 1 divides by zero. Let me check the callers.",
        "Let me check the callers. Line 1 divides by zero.",
        "Let me check the callers because line 1 divides by zero.",
        "Let me start with the worst: line 1 divides by zero.",
        "I will not approve this.",
        "Reading an empty file fails.",
        "Деление на ноль.",
        "D",
    ],
)
def test_possible_finding_is_kept(text: str) -> None:
    assert join_answer([text, "Done."]) == f"{text}\n\nDone."
    assert join_answer([text, ""]) == text


def test_last_message_is_always_kept() -> None:
    assert join_answer(["I will read it tomorrow."]) == "I will read it tomorrow."
