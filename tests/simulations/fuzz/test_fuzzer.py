"""Unit tests of the fuzzer's own response checks and mutations."""

from __future__ import annotations

import json
import random

import pytest

from tests.simulations.fuzz import payloads
from tests.simulations.fuzz.checks import Response, check_response
from tests.simulations.fuzz.mutations import (
    FuzzedRequest,
    Sampler,
    Target,
    duplicate_key,
    mutate,
    replace_at,
    schema_paths,
)

PROBLEM = {"type": "/problems/x", "title": "t", "detail": "d", "instance": "/", "request_id": "r"}


def response(
    status: int, body: object = "", media_type: str = "application/json", **headers: str
) -> Response:
    text = body if isinstance(body, str) else json.dumps(body)
    return Response(status, {"content-type": media_type, **headers}, text.encode())


@pytest.mark.parametrize(
    ("invalid", "message"),
    [
        (response(500, {}), "server error 500"),
        (response(503, {}), "server error 503"),
        (response(418, {}), "undocumented status 418"),
        (response(200, "{"), "invalid JSON"),
        (response(200, {"a": "1787569"}), "response leaks 1787569"),
        (response(200, {"a": "(sqlite3.OperationalError)"}), "response leaks sqlite3"),
        (response(200, {}, **{"x-zq7x": "1"}), "header injection"),
        (response(200, {}, location="https://zq7x"), "open redirect to https://zq7x"),
        (response(200, {}, location="//zq7x"), "open redirect to //zq7x"),
        (response(200, "<p>1787569", "text/html"), "template injection"),
        (response(200, "<zq7x>", "text/html; charset=utf-8"), "unescaped HTML"),
        (
            response(404, {**PROBLEM, "status": 400}, "application/problem+json"),
            "the error body has status 400, but the HTTP status is 404",
        ),
        (
            response(404, {"status": 404}, "application/problem+json"),
            "the error response lacks the fields ['detail', 'instance', 'request_id', 'title', 'type']",
        ),
        (response(404, '"' + "x" * 5_000_000 + '"'), "error response of 5000002 bytes"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_invalid_response_is_reported(invalid: Response, message: str) -> None:
    assert message in list(check_response(invalid, {200, 400, 404}))


def test_valid_response_is_not_reported() -> None:
    problem = {**PROBLEM, "status": 422, "detail": "<zq7x>"}
    for valid in (
        response(422, problem, "application/problem+json"),
        response(503, {}, **{"retry-after": "1"}),
        response(303, "", "text/html", location="/sign-in?next=zq7x"),
        response(200, "&lt;zq7x&gt;", "text/html"),
    ):
        assert list(check_response(valid)) == []


def test_schema_paths_cover_every_property_and_item() -> None:
    item = {"properties": {"b": {}, "c": {"anyOf": [{"type": "null"}, {"items": {}}]}}}
    schema = {"properties": {"a": {"items": {"$ref": "#/x/Item"}}}}
    paths = set(schema_paths(schema, {"x": {"Item": item}}))
    assert paths == {("a",), ("a", 0), ("a", 0, "b"), ("a", 0, "c"), ("a", 0, "c", 0)}


def test_body_mutation_changes_only_one_place() -> None:
    body = {"a": [{"b": 1}, 2], "c": "x"}
    assert json.loads(replace_at(body, ("a", 0, "b"), b"7")) == {"a": [{"b": 7}, 2], "c": "x"}
    assert json.loads(replace_at(body, ("d", 0, "e"), b"7")) == {**body, "d": [{"e": 7}]}
    assert replace_at(body, (), b"NaN") == b"NaN"
    assert duplicate_key({"a": 1}, "a") == b'{"a": 1,"a":1}'


def test_same_seed_gives_the_same_mutations() -> None:
    target = Target(
        FuzzedRequest("POST", "/x/seg?q=1"),
        segments=("seg",),
        body={"a": 1},
        body_paths=((), ("a",)),
        parameters=("q",),
    )
    first, second, other = (list(mutate(target, Sampler(random.Random(n), 4))) for n in (1, 1, 2))
    assert first == second != other
    kinds = {request.mutation.split()[0] for request in first}
    assert kinds >= {"body", "unknown", "query", "path", "header"}


def test_json_string_round_trips_any_text() -> None:
    for text in (*payloads.PROBES, *payloads.EDGE_CASES, *payloads.CONTROLS):
        assert json.loads(payloads.json_string(text)) == text
    assert payloads.json_string("\udcff") == b'"\\udcff"'
