"""Test the JSON viewer's tree and raw text."""

from __future__ import annotations

import json

import pytest

from blueprints.console.common.json_viewer import MAX_TREE_DEPTH, read_json_string, view_json
from restante.accounts.redaction import RedactedJson
from tests.blueprints.console.support.html import parse


def test_numbers_and_duplicate_keys_stay_as_received() -> None:
    text = '{"id": 12345678901234567890123, "id": 1.50, "e": 1E400, "empty": [{}]}'
    view = view_json(text.encode())
    assert view.raw == text
    numbers = parse(view.tree).all("span", **{"class": "json-number"})
    assert [item.text for item in numbers] == ["12345678901234567890123", "1.50", "1E400"]


def test_invisible_characters_are_escaped_and_the_copy_has_the_same_value() -> None:
    value = {"<b>\u202e": ["\U000e0041", "\\U000e0041", "\x7f", "é"]}
    view = view_json(value)
    assert json.loads(view.raw) == value
    assert not set("\u202e\U000e0041\x7f") & set(view.raw + view.tree)
    assert not parse(view.tree).all("b")


def test_strings_are_readable() -> None:
    tree = parse(view_json(rb'["caf\u00e9", "one\r\n\ttwo \"2\"", "\ud800"]').tree)
    strings = [item.raw for item in tree.all("span") if "string" in item.attributes["class"]]
    assert strings == ['"café"', 'one\n\ttwo "2"', '"\\ud800"']


def test_copy_of_redacted_json_is_valid() -> None:
    view = view_json(RedactedJson(b'{"a": {"b": 1}, "c": 2}', ["/a"]).read())
    assert json.loads(view.raw) == {"a": "[redacted: /a]", "c": 2}


def test_large_tree_is_folded_except_at_the_error() -> None:
    value = {"lines": [{"n": n} for n in range(200)]}
    tree = parse(view_json(value, 'File "/srv/app.py": no price at /lines/150/n').tree)
    assert tree.one("div", **{"class": "error-line"}).text == '"n": 150'
    assert sum("open" in item.attributes for item in tree.all("details")) == 3


@pytest.mark.parametrize(
    "text",
    [b"[" * 100_000 + b"]" * 100_000, b"[" + b"[1]," * 65_000 + b"1]", b'{"a":' * 50_000],
    ids=["deep", "wide", "unclosed"],
)
def test_hostile_json_gives_a_bounded_tree(text: bytes) -> None:
    view = view_json(text)
    assert len(view.tree) < 500_000
    assert not view.is_tree_complete
    assert view.tree.partition("</details>")[0].count("<details") <= MAX_TREE_DEPTH


def test_text_can_be_cut_anywhere() -> None:
    text = RedactedJson(
        '{"a": "é\\u00e9\\n\\"x", "secret": 1, "b": [true]}'.encode(), ["/secret"]
    ).read()
    for length in range(len(text)):
        view = view_json(text, max_bytes=length)
        parse(view.tree)
        assert "\0" not in view.raw + view.tree
    assert read_json_string(rb'"ab\u00e9"', 6) == "ab"
    assert read_json_string(b"[]", 6) is None
