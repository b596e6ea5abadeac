"""Test payload redaction rules."""

from __future__ import annotations

import pytest

from restante.accounts.redaction import (
    RedactedJson,
    check_rules,
    iter_token_paths,
)
from restante.errors import ValidationFailed

pytestmark = pytest.mark.quick


def redacted(payload: bytes, *rules: str) -> str:
    return RedactedJson(payload, rules).read().decode().replace("\0", "#")


@pytest.mark.parametrize(
    ("payload", "rule", "expected"),
    [
        (b'{"a": 1.50, "b":"x"}', "/b", '{"a":1.50,"b":#/b#}'),
        (b'{"b":{"c":[1,{"d":2}]},"e":3}', "/b", '{"b":#/b#,"e":3}'),
        (b'{"b":{"c":[1,{"d":2}]},"e":3}', "/b/c/1/d", '{"b":{"c":[1,{"d":#/b/c/1/d#}]},"e":3}'),
        (
            b'{"l":[{"p":1},{"q":2},{"p":3}]}',
            "/l/*/p",
            '{"l":[{"p":#/l/*/p#},{"q":2},{"p":#/l/*/p#}]}',
        ),
        (b'{"proposal":{"b":1}}', "/b", '{"proposal":#/proposal#}'),
        (
            b'{"decision":"edit","value":{"b":1}}',
            "/b",
            '{"decision":"edit","value":#/value#}',
        ),
        (b'{"l":[1,[2],3]}', "/l/1", '{"l":[1,#/l/1#,3]}'),
        (b'{"a/b":1,"c~d":2}', "/a~1b", '{"a/b":#/a~1b#,"c~d":2}'),
        (b'{"\\u0062":1}', "/b", '{"\\u0062":#/b#}'),
        (b'{"b":1,"b":2}', "/b", '{"b":#/b#,"b":#/b#}'),
        (b'{"a":"{\\"b\\":1}"}', "/b", '{"a":"{\\"b\\":1}"}'),
        (b'{"a":{"b":1}}', "/b", '{"a":{"b":1}}'),
        (b'{"a":{},"b":[],"c":true}', "/c", '{"a":{},"b":[],"c":#/c#}'),
        (b'{"a":{"x":1},"b":2}', "/*", '{"a":#/*#,"b":#/*#}'),
        (b'{"b":"secret"', "/z", "#/z#"),
        (b"\xff", "/z", "#/z#"),
    ],
)
def test_value_is_redacted_by_its_path(payload: bytes, rule: str, expected: str) -> None:
    assert redacted(payload, rule) == expected


def test_payload_is_unchanged_without_rules() -> None:
    assert RedactedJson(b'{ "a" : 1.0 }', ()).read() == b'{ "a" : 1.0 }'


def test_every_value_has_a_path() -> None:
    found = [path for _, path in iter_token_paths('{"a":[1,{"b":null}],"c":"x"}')]
    assert found == [(), ("a",), ("a", 0), ("a", 1), ("a", 1, "b"), ("c",)]


@pytest.mark.parametrize(
    "rule", ["", "a", "/", "/a//b", "/a~2", "/a\0", "/" + "x" * 200, "/\u202e"]
)
def test_invalid_rule_is_rejected(rule: str) -> None:
    with pytest.raises(ValidationFailed):
        check_rules([rule], pointer="/redacted_paths")


def test_rules_are_sorted_and_limited_in_number() -> None:
    assert check_rules(["/b", "/a/*", "/b"], pointer="") == ("/a/*", "/b")
    with pytest.raises(ValidationFailed):
        check_rules([f"/{n}" for n in range(51)], pointer="")


def test_any_rule_hides_the_head_of_a_truncated_webhook() -> None:
    payload = b'{"truncated":true,"bytes":9,"head":"iban=DE02"}'
    assert redacted(payload, "/iban") == '{"truncated":true,"bytes":9,"head":#/head#}'
    assert "DE02" in redacted(payload)
    assert "main" in redacted(b'{"head":"main"}', "/iban")
