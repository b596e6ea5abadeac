"""No cell of a CSV file is a formula, at whichever separator a spreadsheet splits the rows."""

from __future__ import annotations

import csv
import io

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from blueprints.console.common.responses import escape_csv_cell, format_csv_row

VALUES = st.text(';,"\t\r\n =+-@\uff1da', max_size=8)


@given(st.lists(VALUES, min_size=1, max_size=3))
@example(["Printer;=1+1;broken"])
@example(["Steps:\n- one\r=2"])
@example(['a;"=1', "a; \t @b", "a;", "=1"])
def test_no_separator_reveals_a_formula(values: list[str]) -> None:
    text = format_csv_row(["id", *values]) * 2
    for separator in ",;\t":
        for row in csv.reader(io.StringIO(text, newline=""), delimiter=separator):
            assert not [cell for cell in row if cell.lstrip().startswith(tuple("=+-@\uff1d"))]


@pytest.mark.parametrize("text", ["-5", "-0.25", "-1.5e-7", "a-b; c=d", "[1,-2]", "one\ntwo"])
def test_numbers_and_ordinary_text_are_unchanged(text: str) -> None:
    assert escape_csv_cell(text) == text


@pytest.mark.parametrize(
    "text", ["=1+1", "+1", "-1+1", "-A1", "-5\n", "@SUM(A1)", "\tx", " =1", "=cmd|' /C calc'!A0"]
)
def test_formula_gets_an_apostrophe(text: str) -> None:
    assert escape_csv_cell(text) == f"'{text}"


def test_apostrophes_do_not_make_a_cell_too_long_for_excel() -> None:
    cell = escape_csv_cell("- a\n" * 8_000)
    assert (len(cell), cell[-1]) == (32_767, "…")
