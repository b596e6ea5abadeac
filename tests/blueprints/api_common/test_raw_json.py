"""Test that payloads are extracted from a request body byte for byte."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from blueprints.api_common.raw_json import InvalidJsonObject, RawJson, read_object

RAW_FIELDS = frozenset({"payload", "result"})
_characters = st.characters(exclude_categories=["Cs"])
_names = st.text(_characters, max_size=8) | st.sampled_from(["payload", "result", "events"])
_values = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**53), 2**53)
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(_characters),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(_names, inner, max_size=4),
    max_leaves=25,
)


def assert_same(read: Any, meant: Any) -> None:
    """Assert that a parsed value, including its raw members, equals the expected value."""
    if type(read) is RawJson:
        assert json.loads(read.text) == read.value == meant
    elif type(read) is dict:
        assert read.keys() == meant.keys()
        for name in read:
            assert_same(read[name], meant[name])
    elif type(read) is list:
        for one, other in zip(read, meant, strict=True):
            assert_same(one, other)
    else:
        assert read == meant


@pytest.mark.slow
@given(
    st.dictionaries(_names, _values, max_size=6),
    st.sampled_from([None, 0, 2]),
    st.sampled_from(["ascii", "utf-8"]),
    st.sampled_from(["", " ", "\n\t "]),
)
def test_any_json_object_round_trips(
    meant: dict[str, Any], indent: int | None, encoding: str, around: str
) -> None:
    text = around + json.dumps(meant, indent=indent, ensure_ascii=encoding == "ascii") + around
    assert_same(read_object(text.encode(), RAW_FIELDS), meant)


@pytest.mark.parametrize(
    "payload",
    [
        b"{}",
        b'{ "a" : 1.0 }',
        b'{"n":123456789012345678901234567890,"f":1E5,"z":-0.0}',
        '{"text":"ä\\u00e4\\"}]{[\\\\"}'.encode(),
        b'{"twice":1,"twice":2}',
        b'{"deep":' + b"[" * 63 + b"]" * 63 + b"}",
    ],
)
def test_payload_bytes_are_preserved(payload: bytes) -> None:
    """Spacing, spelling of numbers, escapes, even a name that stands twice inside a payload."""
    body = read_object(
        b'{"events" : [ {"payload": ' + payload + b' , "x":1},{"payload":{}}]}', RAW_FIELDS
    )
    assert [event["payload"].text for event in body["events"]] == [payload, b"{}"]


@pytest.mark.parametrize(
    ("text", "told"),
    [
        (b"", "not valid JSON"),
        (b"[]", "JSON object"),
        (b'"text"', "JSON object"),
        (b"null", "JSON object"),
        (b'{"a":1', "not valid JSON"),
        (b'{"a":1}x', "not valid JSON"),
        (b'{"a":NaN}', "not valid JSON"),
        (b'{"a":Infinity}', "not valid JSON"),
        (b'{"a":1e999}', "A number in /a is beyond the limit"),
        ('{"é":[0,{"b":-1%s}]}'.encode() % (b"0" * 400), "A number in /é/1/b is beyond"),
        (b'{"a":"\\ud800"}', "not valid JSON"),
        (b'{"a":"\xff"}', "not valid JSON"),
        (b"\xef\xbb\xbf{}", "not valid JSON"),
        (b'{"a":' * 2000 + b"1" + b"}" * 2000, "not valid JSON"),
        (b'{"a":1,"a":2}', "'a' appears twice"),
        (b'{"a":1,"\\u0061":2}', "'a' appears twice"),
        (b'{"payload":{},"payload":{}}', "'payload' appears twice"),
        (b'{"payload":{"a":1},"payload":{"b":[1,2]}}', "'payload' appears twice"),
        (b'{"a":[1,2],"a":5}', "appears twice"),
        (b'{"a":5,"a":[[1]]}', "appears twice"),
        (b'{"a":{"payload":1},"a":{"x":2}}', "appears twice"),
        (b'{"events":[{"a":1}],"events":[]}', "appears twice"),
        (b'{"events":[{"a":{"b":1,"b":1}}]}', "appears twice"),
    ],
)
def test_invalid_json_object_is_rejected(text: bytes, told: str) -> None:
    with pytest.raises(InvalidJsonObject, match=told):
        read_object(text, RAW_FIELDS)


@given(st.binary(max_size=60))
def test_any_bytes_are_read_or_refused(text: bytes) -> None:
    try:
        read_object(text, RAW_FIELDS)
    except InvalidJsonObject:
        return
    assert json.loads(text) is not None


@pytest.mark.parametrize("name", [b"payload", b"x"])
@pytest.mark.parametrize("levels", [80, 900])
def test_deep_nesting_is_rejected(name: bytes, levels: int) -> None:
    with pytest.raises(InvalidJsonObject, match=r"deeper than 64 levels.* Reduce the nesting"):
        read_object(b'{"' + name + b'":' + b"[" * levels + b"]" * levels + b"}", RAW_FIELDS)


_bodies = st.sampled_from(
    [b"{}", b'{"n":1}', b' {"n":1}', b'{"a":"}{"}', b"7", b'"x"', b"null", b'{"a":[{"b":{}}]}']
)
_before = st.sampled_from([b"", b'"project":"main",', b'"project":"x",', b'"tags":[1,"]"],'])
_behind = st.sampled_from([b"", b',"type":"a"', b',"n":{"x":1}', b' , "type" : "a" '])


@given(st.lists(st.tuples(_before, _bodies, _behind), min_size=1, max_size=6))
def test_similar_batch_items_parse_independently(
    parts: list[tuple[bytes, bytes, bytes]],
) -> None:
    texts = [b'{%b"payload":%b%b}' % part for part in parts]
    read = read_object(b'{"events":[' + b", ".join(texts) + b"]}", RAW_FIELDS)["events"]
    for one, text in zip(read, texts, strict=True):
        assert_same(one, json.loads(text))


@pytest.mark.parametrize(
    "text",
    [
        b'{"events":[{"a":1,"payload":{}},{"a":1,"payload":{},"payload":{}}]}',
        b'{"events":[{"a":1,"payload":{}},{"a":1,"a":1,"payload":{}}]}',
        b'{"ack":[{"event_id":"x","claim_generation":1,"claim_generation":1}]}',
        b'{"ack":[{"event_id":"x","claim_generation" :1,"claim_generation" :1}]}',
        b'{"limit":1,"limit":":"}',
    ],
)
def test_duplicate_key_is_detected_on_fast_paths(text: bytes) -> None:
    with pytest.raises(InvalidJsonObject, match="twice"):
        read_object(text, RAW_FIELDS)


def test_depth_limit_applies_outside_raw_fields() -> None:
    deep = b'{"a":' * 500 + b"1" + b"}" * 500
    with pytest.raises(InvalidJsonObject, match="nested deeper"):
        read_object(deep, RAW_FIELDS)
