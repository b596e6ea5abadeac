"""Each shortcut for reading requests and writing events agrees with the plain way to do it."""

from __future__ import annotations

import json
from datetime import datetime
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import assume, example, given
from hypothesis import strategies as st

from blueprints.agents.turn import TurnRequest
from blueprints.api_common import raw_json
from blueprints.api_common.parsing import read_body
from blueprints.api_common.raw_json import InvalidJsonObject, RawJson, read_object
from blueprints.producers.schemas import (
    AddressedPublication,
    AddressedPublicationBatch,
    build_publications,
)
from restante.errors import ValidationFailed
from restante.inbox.events.envelope import build_event_fields, serialize_event
from restante.inbox.events.json_text import iter_members
from restante.inbox.events.publication import Publication
from restante.inbox.leasing.claimed_event import serialize_claimed_event
from restante.lifecycle import STATUS_BY_STATE, EventRow, State
from tests.support.json_texts import OBJECTS, SCALARS, TEXT, VALUES, arrays, padded

KEPT = frozenset({"payload", "result"})


class Pairs(list[tuple[str, Any]]):
    """An object as `json.loads` sees it, with repeated names kept."""


def has_repeated_name(value: Any) -> bool:
    """Tell whether an object outside the raw members repeats a name."""
    if type(value) is Pairs:
        return len(dict(value)) < len(value) or any(
            has_repeated_name(inner) for name, inner in value if name not in KEPT
        )
    return type(value) is list and any(map(has_repeated_name, value))


def assert_same(read: Any, plain: Any, text: bytes) -> None:
    """Compare the scanner's value with that of `json.loads`, and check every raw member."""
    if type(plain) is dict:
        assert read.keys() == plain.keys()
        for name, value in plain.items():
            if name in KEPT and value is not None:
                assert type(read[name]) is RawJson
                assert json.loads(read[name].text) == value
                assert read[name].text == read[name].text.strip()
                assert read[name].text in text
            else:
                assert_same(read[name], value, text)
    elif type(plain) is list:
        for one, other in zip(read, plain, strict=True):
            assert_same(one, other, text)
    else:
        assert read == (float(plain) if type(plain) is int and plain >= 2**64 else plain)


def depth(value: Any) -> int:
    """Return the number of levels outside the raw members."""
    if type(value) is Pairs:
        value = [inner for name, inner in value if name not in KEPT]
    return 1 + max(map(depth, value), default=0) if type(value) is list else 0


_ALIKE = st.builds(
    '{{{}"payload":{}{}}}'.format,
    st.sampled_from(["", "", '"a":[1,"]"],', '"a":[{"result":1}],']),
    OBJECTS | VALUES,
    st.sampled_from(["", "", ',"type":"a"', ',"payload":{}']),
)
BODIES = padded(OBJECTS | arrays(_ALIKE | VALUES).map('{{"events":{}}}'.format))


@pytest.mark.slow
@given(BODIES)
@example('{"events":[{"payload":{"n":1}},null,{"payload":{"n":2}}]}')
@example('{"a":[1],"a":[[]]}')
@example('{"a":{"b":[1,"}"]},"a":{"b":[1,[]]}}')
def test_scanner_agrees_with_json_loads(body: str) -> None:
    text, pairs = body.encode(), json.loads(body, object_pairs_hook=Pairs)
    if depth(pairs) > 6:  # no valid request is this deep, so only a crash would be a fault
        try:
            read_object(text, KEPT)
        except InvalidJsonObject:
            return
    elif has_repeated_name(pairs):
        with pytest.raises(InvalidJsonObject, match="twice"):
            read_object(text, KEPT)
    else:
        assert_same(read_object(text, KEPT), json.loads(body), text)


def raw_texts(body: bytes, **options: Any) -> Any:
    """Return the parsed body with each raw member as its text and type, or None if it is refused."""

    def plain(value: Any) -> Any:
        if type(value) is RawJson:
            kind = value.value.get("type") if type(value.value) is dict else None
            return value.text, type(value.value), type(kind) is str and kind
        if type(value) is dict:
            return {name: plain(inner) for name, inner in value.items()}
        return list(map(plain, value)) if type(value) is list else value

    try:
        return plain(read_object(body, KEPT, **options))
    except InvalidJsonObject:
        return None


@pytest.mark.slow
@given(BODIES, st.integers(0, 200), st.sampled_from(["", "", *'"\\[]{},:']))
def test_outline_agrees_with_parsing_the_whole_body(body: str, at: int, damage: str) -> None:
    assume(depth(json.loads(body, object_pairs_hook=Pairs)) <= 6)
    text = (body[:at] + damage + body[at:]).encode()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(raw_json, "DENSE_VALUES", 0)
        assert raw_texts(text, largest_raw=len(text)) == raw_texts(text)


@pytest.mark.slow
@given(padded(OBJECTS))
def test_members_agree_with_json_loads(text: str) -> None:
    members = list(iter_members(text.encode()))
    assert [m.name for m in members] == [
        name for name, _ in json.loads(text, object_pairs_hook=Pairs)
    ]
    assert {m.name: m.value for m in members} == json.loads(text)
    assert all(json.loads(m.text) == m.value for m in members)


_AGENTS = ["agt_" + digit * 32 for digit in "12"]
_AGENT_IDS = {text: bytes.fromhex(text.removeprefix("agt_")) for text in _AGENTS}
_PUBLICATIONS = st.builds(
    '{{"recipients":{},"project":"main"{},"payload":{}{}}}'.format,
    st.sampled_from([json.dumps(_AGENTS[:1])] * 3 + [json.dumps(_AGENTS)]),
    st.sampled_from([',"type":"t"'] * 4 + ["", ',"priority":101', ',"type":"t","priority":5']),
    st.sampled_from(['{"type":"a"}', '{"type":"b","n":[{}]}', "{}", "null", "[]"]) | OBJECTS,
    st.sampled_from([""] * 6 + [',"idempotency_key":"k"', ',"ordering_key":"o"']),
)
_PLAIN = f'{{"recipients":["{_AGENTS[0]}"],"project":"main","type":"t","payload":{{"n":%d}}}}'
_SETTINGS: Any = SimpleNamespace(payload_limit_bytes=1 << 20, max_delay_days=366)


def convert(body: Any) -> list[Publication]:
    """Return one publication for each message of a validated body."""
    return build_publications(body, _SETTINGS, _AGENT_IDS, resolve_project=str)


@pytest.mark.parametrize("member", ["events", "publish"])
@given(st.lists(st.one_of(*[_PUBLICATIONS] * 2, SCALARS), min_size=1, max_size=5))
@example([_PLAIN % 1, "null", _PLAIN % 2])
def test_batch_agrees_with_validating_each_item(member: str, items: list[str]) -> None:
    expected: list[Publication] = []
    invalid = set()
    for index, item in enumerate(items):
        try:
            if not item.startswith("{"):
                raise ValidationFailed
            expected += convert(read_body(item.encode(), AddressedPublication))
        except ValidationFailed:
            invalid.add(index)

    def read_batch() -> list[Publication]:
        text = f'{{"{member}":[{",".join(items)}]}}'.encode()
        body = read_body(text, TurnRequest if member == "publish" else AddressedPublicationBatch)
        return convert(AddressedPublicationBatch.model_construct(events=getattr(body, member)))

    if not invalid:
        assert read_batch() == expected
        return
    with pytest.raises(ValidationFailed) as refused:
        read_batch()
    assert {int(e["pointer"].split("/")[2]) for e in refused.value.members["errors"]} <= invalid


_TIMES = st.datetimes(datetime(1970, 1, 1), datetime(9000, 1, 1))
_NUMBERS = st.integers(1, 2**62)
_ROWS = st.builds(
    EventRow,
    event_id=st.binary(min_size=16, max_size=16),
    sequence_number=st.just(0) | _NUMBERS,
    attempts=st.integers(0, 100),
    max_attempts=st.integers(1, 100),
    forgiven_attempts=st.integers(0, 99),
    ordering_sequence=st.none() | _NUMBERS,
    ordering_gap=st.none(),
    waiting_since=st.none(),
    fence_base=st.none() | _NUMBERS,
    available_at=_TIMES,
    not_before=st.none() | _TIMES,
    expires_at=st.none() | _TIMES,
    redriven=st.booleans() | st.integers(0, 1),
)
_PRODUCER: Any = SimpleNamespace(kind="agent", public_id=_AGENTS[0], name='a"\\', signed=False)


def rfc3339(moment: datetime | None) -> str | None:
    return None if moment is None else f"{moment:%Y-%m-%dT%H:%M:%S.%f}Z"


@pytest.mark.slow
@given(_ROWS, TEXT, st.none() | OBJECTS, st.sampled_from(State), _TIMES)
def test_event_text_agrees_with_building_a_dict(
    row: EventRow, text: str, payload: str | None, state: State, now: datetime
) -> None:
    publication = Publication(recipients=(), project="p", type=text, payload=b"", ordering_key=text)
    envelope = publication.envelope(_PRODUCER, now, 0)
    stored = None if payload is None else payload.encode()
    plain = {
        **json.loads(envelope),
        "event_id": f"evt_{row.event_id.hex()}",
        "sequence_number": row.sequence_number or None,
        "status": STATUS_BY_STATE[state],
        "attempts": row.attempts,
        "max_attempts": min(row.max_attempts, 100 - row.forgiven_attempts),
        "ordering_sequence": row.ordering_sequence,
        "available_at": rfc3339(row.available_at),
        "not_before": rfc3339(row.not_before) if state is State.DELAYED else None,
        "expires_at": rfc3339(row.expires_at),
        "redriven": bool(row.redriven),
        "payload": json.loads(payload or "null"),
    }
    assert json.loads(serialize_event(build_event_fields(row, envelope, state), stored)) == plain

    content = SimpleNamespace(envelope=envelope, payload=stored, progress=None)
    claimed = json.loads(
        serialize_claimed_event(row, content, (), generation=3, attempts=2, lease_end=now, now=now)
    )
    lease = {
        "status": "claimed",
        "attempts": 2,
        "not_before": None,
        "claim_generation": 3,
        "fence": None if row.fence_base is None else row.fence_base + 3,
        "claim_expires_at": rfc3339(now),
        "lease_remaining_ms": 0,
    }
    assert claimed.items() >= (plain | lease).items()
