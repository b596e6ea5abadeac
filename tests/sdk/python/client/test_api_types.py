"""Decoding responses, and encoding JSON, timestamps and publications."""

from __future__ import annotations

import dataclasses
from datetime import UTC, datetime, timedelta, timezone
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from blueprints.api_common import schemas
from restante_agent import Publication, _json
from restante_agent.errors import UnexpectedResponse, parse_retry_after
from restante_agent.types import ClaimedEvent, InboxUpdated, Ready, UnknownFrame
from restante_agent.types.decoding import decode
from restante_agent.types.stream import parse_frame

pytestmark = pytest.mark.quick

EVENT = {
    "event_id": "evt_1",
    "project": "demo",
    "type": "note",
    "status": "a-state-of-the-future",
    "sequence_number": 7.0,
    "claim_generation": 2,
    "created_at": "2026-01-01T02:00:00+02:00",
    "producer": {"kind": "agent", "id": "agt_1", "name": "a", "shoe_size": 43},
    "fence": None,
    "novelty": {"x": 1},
}
JSON = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(), inner, max_size=4),
    max_leaves=20,
)


def test_unknown_fields_are_ignored() -> None:
    event = decode(ClaimedEvent, EVENT)
    assert (event.sequence_number, event.fence) == (7, None)
    assert event.status == "a-state-of-the-future"
    assert event.created_at == datetime(2026, 1, 1, tzinfo=UTC)
    assert event.producer is not None
    assert event.producer.name == "a"
    assert event.raw is EVENT


@pytest.mark.parametrize(
    ("member", "value"),
    [
        ("event_id", 3),
        ("claim_generation", "2"),
        ("claim_generation", True),
        ("claim_generation", 1.5),
        ("created_at", "2026-01-01T00:00:00"),
        ("producer", []),
    ],
)
def test_field_with_wrong_type_is_named_in_the_error(member: str, value: Any) -> None:
    with pytest.raises(UnexpectedResponse, match=member if member != "producer" else "Producer"):
        decode(ClaimedEvent, {**EVENT, member: value})


def test_missing_field_is_named_in_the_error() -> None:
    with pytest.raises(UnexpectedResponse, match="claim_generation"):
        decode(ClaimedEvent, {k: v for k, v in EVENT.items() if k != "claim_generation"})
    with pytest.raises(UnexpectedResponse, match="object"):
        decode(ClaimedEvent, None)


@pytest.mark.slow
@given(JSON)
def test_json_round_trips_unchanged(value: Any) -> None:
    assert _json.loads(_json.dumps(value)) == value


def test_json_edge_cases() -> None:
    assert _json.loads(_json.dumps({"n": 2**80})) == {"n": 2**80}
    assert _json.dumps("\ud800") == b'"\\ud800"'
    absurd = _json.loads('{"ok": 1, "n": ' + "9" * 5000 + "}")
    assert absurd["ok"] == 1
    with pytest.raises(ValueError, match="JSON compliant"):
        _json.dumps(float("nan"))


@given(st.datetimes(timezones=st.just(timezone(timedelta(hours=5, minutes=30)))))
def test_timestamps_are_formatted_in_utc_with_six_decimals(instant: datetime) -> None:
    if instant.year < 2:
        return
    text = _json.format_timestamp(instant)
    assert text.endswith("Z")
    assert len(text.partition(".")[2]) == 7
    assert _json.parse_timestamp(text) == instant


def test_naive_timestamps_are_rejected() -> None:
    with pytest.raises(ValueError, match="time zone"):
        _json.format_timestamp(datetime(2026, 1, 1))
    with pytest.raises(ValueError, match="offset"):
        _json.parse_timestamp("2026-01-01T00:00:00")


def test_publication_encodes_only_the_given_fields() -> None:
    plain = Publication(payload={"type": "t"}, project="p", recipients=["agt_1"])
    assert plain.as_json() == {"payload": {"type": "t"}, "project": "p", "recipients": ["agt_1"]}
    full = Publication(
        payload={},
        project="p",
        priority=0,
        available_at=datetime(2026, 1, 1, tzinfo=UTC),
        backoff_base_seconds=1,
        backoff_max_seconds=9,
        report=["expired"],
    )
    assert full.as_json() == {
        "payload": {},
        "project": "p",
        "priority": 0,
        "available_at": "2026-01-01T00:00:00.000000Z",
        "backoff": {"base_seconds": 1, "max_seconds": 9},
        "report": ["expired"],
    }


def test_frames_are_parsed() -> None:
    ready = '{"epoch": "e", "head": 5, "claimable": 1, "heartbeat_seconds": 10, "new": 1}'
    assert parse_frame("ready", ready) == Ready(
        epoch="e", head=5, claimable=1, heartbeat_seconds=10
    )
    assert parse_frame("inbox_updated", '{"cursor_hint": 3}') == InboxUpdated(cursor_hint=3)
    assert parse_frame("of-the-future", "x") == UnknownFrame("of-the-future")
    with pytest.raises(UnexpectedResponse):
        parse_frame("ready", "not json")


@pytest.mark.parametrize(
    ("headers", "seconds"),
    [
        ({}, None),
        ({"retry-after": "7"}, 7.0),
        ({"retry-after": "0.5"}, 0.5),
        ({"retry-after": "-3"}, None),
        ({"retry-after": "inf"}, None),
        ({"retry-after": "9" * 400}, None),
        ({"retry-after": "soon"}, None),
        (
            {
                "retry-after": "Thu, 01 Jan 2026 00:00:30 GMT",
                "date": "Thu, 01 Jan 2026 00:00:10 GMT",
            },
            20.0,
        ),
        ({"retry-after": "Thu, 01 Jan 2026 00:00:30 GMT"}, None),
        (
            {"retry-after": "Thu Jan  1 00:00:30 2026", "date": "Thu, 01 Jan 2026 00:00:10 GMT"},
            20.0,
        ),
    ],
)
@pytest.mark.usefixtures("host_in_tokyo")
def test_retry_after_accepts_seconds_and_dates(
    headers: dict[str, str], seconds: float | None
) -> None:
    assert parse_retry_after(headers) == seconds


def test_claimed_event_has_every_field_that_the_server_sends() -> None:
    known = {field.name for field in dataclasses.fields(ClaimedEvent)}
    assert schemas.ClaimedEvent.model_fields.keys() - known == set()
