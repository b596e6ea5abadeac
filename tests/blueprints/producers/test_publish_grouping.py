"""Tests for which publish requests may share a transaction."""

from __future__ import annotations

from typing import Any
from uuid import uuid4

import orjson
import pytest
from flask import Request
from werkzeug.test import EnvironBuilder

from blueprints.api.call import ApiRequest
from blueprints.api.parsing import read_body
from blueprints.producers.publish import get_grouping_key
from blueprints.producers.schemas import PublishToAgentRequest
from restante.storage.mysql.group_commit import LARGE_REQUEST_EVENTS, GroupingKey

AGENT_ID = f"agt_{uuid4().hex}"


def grouping_key_for(events: list[dict[str, Any]]) -> GroupingKey | None:
    call = object.__new__(ApiRequest)
    call.http_request = Request(EnvironBuilder(method="POST").get_environ())
    call.path = {"agent_id": AGENT_ID}
    call.body = read_body(orjson.dumps({"events": events}), PublishToAgentRequest)
    return get_grouping_key(call)


def event(number: int, **members: Any) -> dict[str, Any]:
    return {"project": "p", "type": "t", "payload": {"n": number}, **members}


@pytest.mark.parametrize("priorities", [1, 7], ids=["alike", "each its own way"])
def test_large_request_is_not_grouped(priorities: int) -> None:
    def some(count: int) -> list[dict[str, Any]]:
        return [event(n, priority=n % priorities) for n in range(count)]

    few = grouping_key_for(some(LARGE_REQUEST_EVENTS))
    assert few is not None
    assert few.events == LARGE_REQUEST_EVENTS
    assert grouping_key_for(some(LARGE_REQUEST_EVENTS + 1)) is None


def test_request_with_an_event_idempotency_key_is_not_grouped() -> None:
    assert grouping_key_for([event(1), event(2, idempotency_key="k")]) is None
