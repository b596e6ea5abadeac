"""Test how numbers, timestamps and keys in request bodies are parsed."""

from __future__ import annotations

import unicodedata
from datetime import datetime

import pytest
from pydantic import ValidationError

from blueprints.api_common.fields import Limit, PrintableText, RequestModel, Seconds, Timestamp
from restante.accounts.names import has_no_controls
from restante.coordination.memory import check_key
from restante.errors import ValidationFailed


class SampleBody(RequestModel):
    limit: Limit = 1
    seconds: Seconds = 0.0
    at: Timestamp | None = None
    key: PrintableText = ""


@pytest.mark.parametrize(
    ("text", "meant"),
    [
        ("2031-05-01T09:30:00Z", datetime(2031, 5, 1, 9, 30)),
        ("2031-05-01t09:30:00.25z", datetime(2031, 5, 1, 9, 30, 0, 250_000)),
        ("2031-05-01 11:30:00+02:00", datetime(2031, 5, 1, 9, 30)),
        ("2031-05-01T00:30:00-23:59", datetime(2031, 5, 2, 0, 29)),
        ("2031-05-01T09:30:00.1234567891Z", datetime(2031, 5, 1, 9, 30, 0, 123_456)),
        ("2016-12-31T23:59:60Z", datetime(2017, 1, 1)),
    ],
)
def test_rfc_3339_timestamps_are_parsed(text: str, meant: datetime) -> None:
    assert SampleBody(at=text).at == meant  # type: ignore[arg-type]  # as it comes in


@pytest.mark.parametrize(
    "text",
    [
        *("", "now", "2031-05-01", "2031-05-01T09:30Z", "2031-05-01T09:30:00", "20310501T093000Z"),
        *(
            "2031-W18-4T09:30:00Z",
            "2031-02-30T09:30:00Z",
            "2031-05-01T24:00:00Z",
            "2031-05-01T09:30:61Z",
        ),
        *("2031-05-01T09:30:00+24:00", "2031-05-01T09:30:00+0200", "2031-05-01T09:30:00,5Z"),
        *("0000-01-01T00:00:00Z", "1969-12-31T23:59:59Z", "9999-12-31T23:59:59-23:59"),
        *("٢٠٣١-05-01T09:30:00Z", "2031-05-01T09:30:00Z\n", 1_935_394_200, True),
    ],
)
def test_invalid_timestamp_is_rejected(text: object) -> None:
    with pytest.raises(ValidationError):
        SampleBody(at=text)  # type: ignore[arg-type]  # as it comes in


def test_names_and_keys_have_no_control_characters() -> None:
    for number in range(0x100):
        text = f"a{chr(number)}"
        if unicodedata.category(chr(number)) == "Cc":
            assert not has_no_controls(text)
            with pytest.raises(ValidationError, match="pattern"):
                SampleBody(key=text)
            with pytest.raises(ValidationFailed):
                check_key(text, "/key")
        else:
            assert has_no_controls(text)
            assert SampleBody(key=text).key == text
            check_key(text, "/key")


@pytest.mark.parametrize(("given", "meant"), [(7, 7), (7.0, 7), (1, 1), (1000, 1000)])
def test_whole_float_is_accepted_as_integer(given: float, meant: int) -> None:
    read = SampleBody(limit=given)  # type: ignore[arg-type]  # as it comes in
    assert read.limit == meant
    assert type(read.limit) is int


@pytest.mark.parametrize("given", [0, 1001, 7.5, "7", True, None, [7], 1e300, -1])
def test_invalid_integer_is_rejected_not_coerced(given: object) -> None:
    with pytest.raises(ValidationError):
        SampleBody(limit=given)  # type: ignore[arg-type]  # as it comes in


@pytest.mark.parametrize("given", [-0.001, float("inf"), float("nan"), "1", True, 1e12])
def test_invalid_duration_is_rejected(given: object) -> None:
    with pytest.raises(ValidationError):
        SampleBody(seconds=given)  # type: ignore[arg-type]  # as it comes in
