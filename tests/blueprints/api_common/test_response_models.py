"""Test how response models read and serialize the engine's objects."""

from __future__ import annotations

from datetime import datetime
from types import SimpleNamespace
from typing import Literal

import pytest
from orjson import dumps
from pydantic import Field, ValidationError

from blueprints.api_common.responses import (
    AgentId,
    NextPageToken,
    OptionalText,
    PageItems,
    PublicId,
    ResponseModel,
    UtcTimestamp,
)
from restante.storage.pagination import Page


class NoteResponse(ResponseModel):
    note_id: PublicId
    author: AgentId
    status: Literal["draft", "sent"]
    tags: list[str] = Field(max_length=1)
    created_at: UtcTimestamp
    sent_at: UtcTimestamp | None
    remark: OptionalText = None


class NoteList(ResponseModel):
    notes: PageItems[NoteResponse]
    next_page_token: NextPageToken


@pytest.fixture
def stored() -> SimpleNamespace:
    return SimpleNamespace(
        secret="hidden",
        remark=None,
        sent_at=None,
        created_at=datetime(2031, 5, 1),
        tags=("a",),
        status="draft",
        author=b"\x01",
        public_id="note_1",
    )


def test_only_declared_fields_are_sent_in_order(stored: SimpleNamespace) -> None:
    assert dumps(NoteList.of(Page([stored], "next")).to_dict()) == (
        b'{"notes":[{"note_id":"note_1","author":"agt_01","status":"draft","tags":["a"],'
        b'"created_at":"2031-05-01T00:00:00.000000Z","sent_at":null}],"next_page_token":"next"}'
    )


def test_keyword_arguments_add_and_replace_attributes(stored: SimpleNamespace) -> None:
    del stored.remark
    fields = NoteResponse.of(stored, status="sent", remark="Late").to_dict()
    assert (fields["note_id"], fields["status"], fields["remark"]) == ("note_1", "sent", "Late")


@pytest.mark.parametrize(
    ("name", "value"),
    [("status", "archived"), ("tags", ["a", "b"]), ("tags", [1]), ("created_at", None)],
)
def test_stored_value_outside_the_schema_is_sent_unchanged(
    stored: SimpleNamespace, name: str, value: object
) -> None:
    expected = NoteResponse.of(stored).to_dict() | {name: value}
    setattr(stored, name, value)
    assert NoteList.of(Page([stored])).to_dict()["notes"] == [expected]


def test_missing_attribute_fails_instead_of_exposing_the_object(stored: SimpleNamespace) -> None:
    del stored.status
    with pytest.raises(ValidationError, match="status"):
        NoteList.of(Page([stored]))
