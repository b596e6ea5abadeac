"""Worst-case input to computations on request paths takes a bounded amount of work."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from blueprints.api_common import parsing
from blueprints.console.common.json_viewer import MAX_INDENTED, format_json
from restante.accounts.redaction import MARK, TOKEN, RedactedJson, split_pointer
from restante.auth.signatures.base import join_header_lines

HUGE = 1_000_000
"""A quadratic algorithm would need hours for this many characters, so its test would never end."""


def nested_numbers(count: int) -> bytes:
    return b'{"a":' + b"[" * 60 + b"1," * count + b"1" + b"]" * 60 + b"}"


def count_calls(work: Callable[[], object]) -> int:
    calls = 0

    def note(*_: Any) -> None:
        nonlocal calls
        calls += 1

    sys.setprofile(note)
    try:
        work()
    finally:
        sys.setprofile(None)
    return calls


def test_redaction_work_does_not_multiply_by_rules_and_depth() -> None:
    rules = [f"/a/{'*/' * 59}x{number}" for number in range(50)]
    payload = nested_numbers(2_000)
    assert count_calls(lambda: RedactedJson(payload, rules).read()) < 30 * len(payload)


NAMES = st.sampled_from(["a", "b", "0", "1", "*", "/"])
VALUES = st.recursive(
    st.sampled_from([1, "]", None]),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(NAMES, inner, max_size=3),
)
RULES = st.lists(NAMES, min_size=1, max_size=3).map(
    lambda parts: "".join("/" + part.replace("/", "~1") for part in parts)
)


@given(VALUES, st.lists(RULES, min_size=1, max_size=4))
def test_redaction_equals_matching_every_rule_against_every_path(
    value: Any, rules: list[str]
) -> None:
    def expected(node: Any, path: tuple[str, ...]) -> str:
        for rule in rules:
            parts = split_pointer(rule)
            if len(parts) == len(path) and all(
                part in ("*", name) for part, name in zip(parts, path, strict=True)
            ):
                return f"{MARK}{rule}{MARK}"
        if isinstance(node, dict):
            members = (f"{json.dumps(k)}:{expected(v, (*path, k))}" for k, v in node.items())
            return "{" + ",".join(members) + "}"
        if isinstance(node, list):
            return "[" + ",".join(expected(v, (*path, str(i))) for i, v in enumerate(node)) + "]"
        return json.dumps(node)

    assert RedactedJson(json.dumps(value).encode(), rules).read().decode() == expected(value, ())


def test_indentation_does_not_multiply_the_size_of_deep_json() -> None:
    payload = nested_numbers(30_000)
    assert format_json(payload) == payload.decode()
    assert count_calls(lambda: format_json(nested_numbers(HUGE))) < MAX_INDENTED
    assert format_json(nested_numbers(15_000)) == nested_numbers(15_000).decode()


def test_unterminated_string_is_scanned_once() -> None:
    assert len(TOKEN.findall('"' + '\\"' * HUGE)) == 1


def test_headers_with_long_runs_of_spaces_are_scanned_once() -> None:
    spaces = " " * HUGE
    assert parsing._JSON_CONTENT_TYPE.fullmatch(f"application/json{spaces}x") is None
    assert join_header_lines([f"a{spaces}b \r\n c"]) == f"a{spaces}b c"
