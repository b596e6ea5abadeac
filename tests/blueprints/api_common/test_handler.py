"""Test how a handler's signature declares its models and selects its arguments."""

from __future__ import annotations

from typing import Annotated
from unittest.mock import Mock

import pytest

from blueprints.api_common.call import ApiRequest, ApiResponse
from blueprints.api_common.endpoint import Handler
from blueprints.api_common.fields import EmptyRequest, ListQuery, RequestModel
from blueprints.api_common.responses import ResponseModel


class NoteRequest(RequestModel):
    text: str


class Note(ResponseModel):
    text: str


def create_note(body: NoteRequest, folder: str, query: ListQuery) -> Note:
    return Note(text=f"{folder} {body.text} {query.limit}")


def queue_note(call: ApiRequest) -> ApiResponse[Note]:
    return ApiResponse({"text": call.path["folder"]}, 202)


@pytest.fixture
def call() -> ApiRequest:
    path = {"agent_id": "me", "folder": "drafts"}
    return ApiRequest(Mock(), Mock(), path, query=ListQuery(), body=NoteRequest(text="hello"))


def test_annotations_declare_the_models() -> None:
    handler = Handler(create_note, 201)
    assert (handler.query, handler.body, handler.response) == (ListQuery, NoteRequest, Note)


def test_handler_without_query_and_body_accepts_neither() -> None:
    handler = Handler(queue_note, 200)
    assert (handler.query.model_fields, handler.body, handler.response) == ({}, None, Note)


def test_body_with_variants_declares_the_model_that_chooses() -> None:
    def create(body: Annotated[NoteRequest | EmptyRequest, RequestModel]) -> Note: ...

    assert Handler(create, 201).body is RequestModel


def test_model_is_sent_with_the_declared_status(call: ApiRequest) -> None:
    assert Handler(create_note, 201).run(call) == ApiResponse({"text": "drafts hello 10"}, 201)


def test_api_response_is_sent_unchanged(call: ApiRequest) -> None:
    assert Handler(queue_note, 200).run(call) == ApiResponse({"text": "drafts"}, 202)


def test_replayed_response_has_the_replay_header(call: ApiRequest) -> None:
    call.replayed = True
    for function in (create_note, queue_note):
        assert Handler(function, 201).run(call).headers["Idempotency-Replayed"] == "true"
