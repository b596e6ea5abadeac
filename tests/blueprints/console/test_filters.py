"""Test the template filters that format relative times, counts and messages."""

from __future__ import annotations

from datetime import timedelta

import pytest

from blueprints.console.common import filters
from blueprints.console.common.filters import age, error_trace, full_stop, plural, untrusted_block
from blueprints.console.common.json_viewer import view_json

pytestmark = pytest.mark.quick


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
        untrusted_block("Restart?" + " \r\n" * 300 + "Drop")
        == "Restart?\n[900 blank characters]\nDrop"
    )
    assert untrusted_block("a\n\n\n    b") == "a\n\n\n    b"


@pytest.mark.parametrize("blank", ["\n", " ", "\xa0", "\u2800\n", "\u3164", "\ufe0f\n", "\u200b\n"])
def test_gaps_in_json_and_traces_are_folded(blank: str) -> None:
    text = f"ls{blank * 300}rm"
    assert "blank characters]" in view_json({"command": text}).tree
    assert "blank characters]" in view_json({text.replace("\n", " "): 1}).tree
    trace = f'{text}\nTraceback (most recent call last):\n  File "a", line 1, in b\nKeyError: 1'
    assert "<mark>KeyError: 1</mark>" in error_trace(trace)


def test_non_joiner_is_kept_only_inside_a_persian_word() -> None:
    word = "می\u200cروم"
    assert filters.escape_invisible(word) == word
    for text in ("ad\u200cmin", "می\u200c", "می\u200c\u200cروم"):
        assert filters.escape_invisible(text) == text.replace("\u200c", r"\u200c")
    assert "\u200c" not in filters.untrusted_block(word, exact=True)
