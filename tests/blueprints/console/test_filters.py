"""Test the template filters that format relative times, counts and messages."""

from __future__ import annotations

from datetime import timedelta

import pytest

from blueprints.console.filters import age, fold_blank_lines, full_stop, plural


@pytest.mark.parametrize(
    ("seconds", "expected"),
    [(-5, "0 s"), (59, "59 s"), (60, "1 min"), (712, "11 min"), (7_199, "1 h"), (200_000, "2 d")],
)
def test_age_uses_one_unit(seconds: int, expected: str) -> None:
    assert age(timedelta(seconds=seconds)) == expected.replace(" ", "\N{NO-BREAK SPACE}")


def test_plural_matches_the_count() -> None:
    assert plural(1, "event") == "1 event"
    assert plural(1_200, "event") == "1,200 events"
    assert plural(0, "inbox", "inboxes") == "0 inboxes"


def test_full_stop_is_not_doubled() -> None:
    assert full_stop("Enter a name") == full_stop("Enter a name.") == "Enter a name."


def test_blank_lines_cannot_push_text_out_of_sight() -> None:
    assert (
        fold_blank_lines("Restart?" + " \r\n" * 300 + "Drop")
        == "Restart?\n[900 blank characters]\nDrop"
    )
    assert fold_blank_lines("a\n\n\n    b") == "a\n\n\n    b"
