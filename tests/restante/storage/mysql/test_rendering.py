"""The texts of the hot paths' statements: what is left out of them must not change what they say."""

from __future__ import annotations

import pytest

from restante.storage.mysql import batch, rendering
from restante.storage.mysql.rendering import as_range, literal


@pytest.mark.parametrize(
    ("numbers", "text"),
    [
        ([4], "BETWEEN 4 AND 4"),
        ([6, 4, 5], "BETWEEN 4 AND 6"),
        ([4, 6], "IN (4,6)"),
        ([1, 2, 4, 5], "IN (1,2,4,5)"),
    ],
)
def test_numbers_without_a_gap_are_read_as_one_stretch(numbers: list[int], text: str) -> None:
    assert literal(as_range(numbers)) == text


@pytest.mark.parametrize("value", [{"a": "'"}, ("'",), object(), float("nan")])
def test_value_of_an_unknown_type_is_rejected(value: object) -> None:
    with pytest.raises(TypeError):
        literal(value)


def test_what_rows_have_in_common_is_said_once_and_means_the_same() -> None:
    columns = [
        rendering._render_column(c) for c in ((7, 7, 7), (1, 2, 3), (b"a%s", b"a%s", b"a%s"))
    ]
    assert columns == ["7", ["1", "2", "3"], "X'612573'"]
    assert list(rendering._join_rows(columns, 3)) == [f"7,{n},X'612573'" for n in (1, 2, 3)]
    assert list(rendering._join_rows(["7", "'50%'"], 2)) == ["7,'50%'"] * 2


def test_long_bytes_are_a_variable_where_that_leaves_out_enough() -> None:
    long = "X'" + "61" * rendering.MIN_SAVED_BYTES + "'"
    for rows, taken in ((1, {}), (2, {"@restante_1": long})):
        columns: list[str | list[str]] = ["7", long]
        assert rendering._extract_variables(columns, rows) == taken
        assert columns[1] == (next(iter(taken)) if taken else long)


def test_an_insert_is_cut_where_it_would_be_too_long() -> None:
    texts = ["x" * batch.MAX_QUERY_BYTES, "a", "b", "y" * batch.MAX_QUERY_BYTES, "c"]
    parts = list(batch.split_by_size(texts))
    assert [text for part in parts for text in part] == texts
    assert [len(part) for part in parts] == [1, 2, 1, 1]


@pytest.mark.parametrize("size", [16, 100_000])
def test_repeated_values_are_rendered_in_order(size: int) -> None:
    values = [bytes([number]) * size for number in range(10)] * 2
    assert rendering._render_column(values) == [literal(value) for value in values]
