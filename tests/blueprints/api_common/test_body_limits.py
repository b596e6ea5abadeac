"""Every route refuses a body beyond its own limit before it parses the body."""

from __future__ import annotations

import re
import tracemalloc
from collections.abc import Iterator
from typing import Any

import pytest

from blueprints.api_common.endpoint import find_endpoint
from restante.coordination import memory
from restante.permissions.scopes import TenantScope
from tests.blueprints.support.a2a import turn_on_a2a
from tests.blueprints.support.route_requests import PROTOCOL_RULES, SOURCE
from tests.blueprints.support.signed_requests import AUTHORITY, create_signer, signed
from tests.blueprints.support.wsgi import send_over_wsgi
from tests.support.world import Caller, World, verbs

SMALL = 64 * 1024
PAYLOAD = SMALL + 256 * 1024
PAYLOAD_FORM = SMALL + 4 * 256 * 1024
BATCH = 8 * 1024 * 1024
JSON, FORM = "application/json", "application/x-www-form-urlencoded"
A = "/api/v1/agents/<agent_id>"

LARGER = {
    ("POST", f"{A}/inbox/<event_id>/ack"): PAYLOAD,
    ("POST", f"{A}/inbox/<event_id>/release"): PAYLOAD,
    ("POST", f"{A}/inbox/<event_id>/renew"): SMALL + BATCH,
    ("PUT", f"{A}/memory/<project>/<key:key>"): PAYLOAD,
    ("PATCH", f"{A}/memory/<project>/<key:key>"): PAYLOAD,
    ("POST", "/api/v1/assignments"): PAYLOAD,
    ("POST", "/api/v1/schedules"): PAYLOAD,
    ("PUT", "/api/v1/schedules/<key:schedule_id>"): PAYLOAD,
    ("PATCH", "/api/v1/schedules/<key:schedule_id>"): PAYLOAD,
    ("POST", "/api/v1/rooms/<room_id>/posts"): PAYLOAD,
    ("POST", "/in/<source_id>"): 8 * 1024 * 1024,
    ("POST", "/mcp"): PAYLOAD,
    ("POST", "/a2a/<agent_id>"): PAYLOAD,
    ("POST", "/api/v1/events"): BATCH,
    ("POST", f"{A}/events"): BATCH,
    ("POST", f"{A}/inbox/claim"): BATCH,
    ("POST", f"{A}/inbox/settle"): BATCH,
    ("POST", f"{A}/inbox/turn"): BATCH,
    ("POST", "/api/v1/admin/quarantine/redrive"): BATCH,
    ("POST", "/api/v1/admin/quarantine/discard"): BATCH,
    ("POST", "/events/<event_id>/amend"): PAYLOAD_FORM,
    ("POST", "/events/cancel"): 400_000,
    ("POST", "/events/new"): PAYLOAD_FORM,
    ("POST", "/schedules/new"): PAYLOAD_FORM,
    ("POST", "/inboxes/<agent_id>/release"): PAYLOAD_FORM,
    ("POST", "/questions/<event_id>"): PAYLOAD_FORM,
    ("POST", "/quarantine/redrive"): PAYLOAD_FORM,
    ("POST", "/quarantine/discard"): PAYLOAD_FORM,
}
"""Every other route accepts at most 64 KiB."""


@pytest.fixture
def settings() -> dict[str, object]:
    return {"public_url": f"https://{AUTHORITY}"}


def writing_routes(world: World) -> Iterator[tuple[str, str, dict[str, str], str]]:
    """Yield the method, rule, headers and a path of each route that accepts more than GET."""
    agent = world.agent("acme", "walker", [*verbs("main"), "agent:main:callback"])
    turn_on_a2a(world, agent)
    service = world.service("acme", "root", [scope.value for scope in TenantScope])
    source = service.post("admin/sources", {**SOURCE, "name": "github", "recipients": [agent.id]})
    for rule in world.app.url_map.iter_rules():
        endpoint = find_endpoint(world.app.view_functions[rule.endpoint])
        path = rule.rule.replace("<agent_id>", agent.id).replace("<project>", "main")
        path = path.replace("/in/<source_id>", f"/in/{source.json['source_id']}")
        path = re.sub("<[^>]+>", "evt_x", path)
        methods = (rule.methods or set()) - {"GET", "HEAD", "OPTIONS"}
        if endpoint is not None:
            token = (agent if endpoint.access.own_agent_only else service).token
            headers = {"Content-Type": JSON, "Authorization": f"Bearer {token}"}
        elif rule.rule in PROTOCOL_RULES:
            headers = {"Content-Type": JSON, "Authorization": f"Bearer {agent.token}"}
        elif path.startswith("/in/"):
            headers = {"X-Hub-Signature-256": "sha256=0"}
        else:
            headers = {"Content-Type": FORM}
        for method in methods & {"POST"} if path.startswith("/oauth/") else methods:
            yield method, rule.rule, headers, path


@pytest.mark.slow
@pytest.mark.parametrize("chunked", [False, True])
def test_every_route_refuses_a_body_beyond_its_limit(world: World, *, chunked: bool) -> None:
    seen, wrong = set(), []
    for method, rule, headers, path in writing_routes(world):
        seen.add((method, rule))
        limit = LARGER.get((method, rule), SMALL)
        response, read = send_over_wsgi(
            world, method, path, b"x" * (limit + 99), chunked=chunked, **headers
        )
        expected = 404 if rule == "/sign-in/oidc" else 413  # this server has no identity provider
        if response.status_code != expected or read > (limit + 1 if chunked else 0):
            wrong.append((method, rule, response.status_code, read))
        if limit > SMALL:
            response, _ = send_over_wsgi(
                world, method, path, b"x" * limit, chunked=chunked, **headers
            )
            if response.status_code == 413:
                wrong.append((method, rule, "refuses a body at its limit"))
    assert wrong == []
    assert seen > LARGER.keys()


def test_route_that_declares_no_limit_gets_the_smallest(world: World) -> None:
    assert world.app.config["MAX_CONTENT_LENGTH"] == SMALL


def test_signed_or_compressed_body_has_the_limit_of_its_route(alice: Caller) -> None:
    signer = create_signer(alice)
    fits = b'{"consumer": "laptop"}'.ljust(SMALL)
    assert signed(alice, signer, "POST", "A/inbox/release", fits).status_code == 200
    problem = signed(alice, signer, "POST", "A/inbox/release", fits + b" ").json
    assert (problem["type"], problem["limit_bytes"]) == ("/problems/payload-too-large", SMALL)
    for batch_route in ("A/inbox/settle", "A/inbox/claim"):
        assert signed(alice, signer, "POST", batch_route, b"{}".ljust(SMALL + 1)).status_code == 200
    gzip = {"Content-Encoding": "gzip"}
    compressed = alice.post("A/inbox/release", data=fits + b" ", headers=gzip)
    assert compressed.status_code == 413


def test_form_with_very_many_fields_is_413(world: World) -> None:
    form = {"Content-Type": FORM}
    response, _ = send_over_wsgi(
        world, "POST", "/quarantine/redrive", b"a&" * 400_000, chunked=False, **form
    )
    assert response.status_code == 413


def test_oversized_merge_patch_is_refused_before_merging(
    alice: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(memory, "apply_merge_patch")
    response = alice.call("PATCH", "A/memory/main/k", json={"merge": {"a": "x" * 270_000}})
    assert (response.status_code, response.json["limit_bytes"]) == (413, memory.MAX_VALUE_BYTES)


def arrays(size: int) -> str:
    return "[" + "[[]]," * (size // 5) + "[]]"


def post_measured(caller: Caller, path: str, body: str) -> Any:
    """Post a body and check that the server never builds all of its values at once."""
    data = body.encode()
    tracemalloc.start()
    try:
        response = caller.post(path, data=data, content_type=JSON, headers={"Idempotency-Key": "k"})
        assert tracemalloc.get_traced_memory()[1] < 8 * len(data)
    finally:
        tracemalloc.stop()
    return response


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "template", "status"),
    [
        ("A/events", '{"events":%s}', 422),
        ("A/events", "%s", 422),
        ("A/inbox/settle", '{"unknown":%s}', 422),
        ("A/events", '{"project":"main","type":"t","payload":{"a":%s}}', 413),
        ("A/events", '{"project":"main","type":"t","p\\u0061yload":{"a":%s}}', 413),
        ("A/events", '{"project":"main","type":"t","payload":{"a":%s', 413),
        ("A/inbox/turn", '{"memory":[{"project":"main","key":"k","value":%s}]}', 413),
    ],
)
def test_huge_nested_arrays_are_refused_without_being_parsed(
    alice: Caller, path: str, template: str, status: int
) -> None:
    assert post_measured(alice, path, template % arrays(2_000_000)).status_code == status


def test_huge_result_of_nested_arrays_fails_the_batch_and_settles_nothing(alice: Caller) -> None:
    alice.publish(alice)
    alice.publish(alice)
    acks = ",".join(
        f'{{"event_id":"{event["event_id"]}","claim_generation":1,"result":{result}}}'
        for event, result in zip(alice.claim(), (arrays(2_000_000), "[0]"), strict=True)
    )
    refused = post_measured(alice, "A/inbox/settle", f'{{"ack":[{acks}]}}')
    assert (refused.status_code, refused.json["pointer"]) == (413, "/ack/0/result")
    assert len(alice.get("A/inbox/claims").json["events"]) == 2


def test_batch_of_dense_payloads_is_validated_and_published(alice: Caller) -> None:
    payloads = [f'{{"type":"t{n}","a":{arrays(200_000)}}}' for n in range(3)]
    events = ",".join(f'{{"project":"main","payload":{payload}}}' for payload in payloads)
    body = f'{{"events":[{events}]}}'
    broken = alice.post("A/events", data=body.replace("[[]]", "[[}]", 1), content_type=JSON)
    assert broken.status_code == 400
    assert alice.post("A/events", data=body, content_type=JSON).status_code == 201
    page = alice.get("A/inbox")
    assert [event["type"] for event in page.json["events"]] == ["t0", "t1", "t2"]
    assert all(payload in page.text for payload in payloads)


@pytest.mark.parametrize("path", ["A/events", "A/inbox/claim", "A/inbox/settle", "A/inbox/turn"])
@pytest.mark.parametrize(
    "item", ["[" * 60 + "]" * 60, '"' + "," * 118 + '"'], ids=["arrays", "text"]
)
def test_oversized_value_is_refused_before_its_end(alice: Caller, path: str, item: str) -> None:
    """The value never ends, which a scan of all of it would report with 400."""
    body = '{"events":[{"payload":{}},{"payload":[' + f"{item}," * 69_000
    response = alice.post(path, data=body, content_type=JSON)
    assert (response.status_code, response.json["pointer"]) == (413, "/events/1/payload")
