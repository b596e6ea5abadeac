"""A correctly signed delivery is never refused for its size or form."""

from __future__ import annotations

import gzip
import hashlib
import json
import tracemalloc
from base64 import b64encode
from collections.abc import Callable
from typing import Any
from urllib.parse import urlencode

import pytest

from restante.sources.body import DeliveryBody
from restante.sources.schemes import SignatureCheck
from tests.blueprints.support.sources import OTHER_SECRET, SCHEMES, build_body, create_sender
from tests.blueprints.support.wsgi import send_over_wsgi
from tests.support.world import Caller, World

pytestmark = pytest.mark.usefixtures("alice")
LIMIT = 256 * 1024
LARGEST = 25 * 1024 * 1024
FILLER = [{"id": "inner", "type": "inner", "text": '\\", "type": "quoted"}]\\'}] * 6_000


def read_events(agent: Caller) -> list[dict[str, Any]]:
    return list(agent.get("A/inbox?limit=100").json["events"])


def assert_describes(payload: dict[str, Any], body: bytes) -> None:
    assert payload == {
        "truncated": True,
        "bytes": len(body),
        "sha256": hashlib.sha256(body).hexdigest(),
        "head": body[: 16 * 1024].decode(errors="replace"),
    }


def test_push_of_3000_files_reaches_the_agent_once(world: World, alice: Caller) -> None:
    sender = create_sender(world, ordering_key_pointer="/repository/id")
    files = [f"src/{number:0>115}" for number in range(3_000)]
    body = json.dumps({"repository": {"id": 17}, "commits": [{"modified": files}]}).encode()
    assert [sender.deliver(body), sender.deliver(body)] == ["accepted", "duplicate"]
    (event,) = read_events(alice)
    assert (event["type"], event["ordering_key"]) == ("github.push", "17")
    assert_describes(event["payload"], body)
    assert sender.deliver(body.replace(b"02999", b"03000")) == "accepted"
    assert "truncated" in sender.call("GET").json["deliveries"]["accepted"]["last_detail"]


@pytest.mark.parametrize("chunked", [False, True])
@pytest.mark.parametrize("scheme", SCHEMES)
def test_largest_body_is_verified_without_being_held(
    world: World, alice: Caller, scheme: str, *, chunked: bool
) -> None:
    sender, body = create_sender(world, scheme), build_body().ljust(LARGEST)
    headers = sender.sign(body)
    tracemalloc.start()
    try:
        response, _ = send_over_wsgi(
            world, "POST", f"/in/{sender.source_id}", body, chunked=chunked, **headers
        )
        assert tracemalloc.get_traced_memory()[1] < LARGEST / 5
    finally:
        tracemalloc.stop()
    assert response.status_code == 200
    (event,) = read_events(alice)
    assert event["type"].endswith(".push")
    assert_describes(event["payload"], body)


@pytest.mark.parametrize("scheme", SCHEMES)
def test_body_that_is_no_json_object_is_kept(world: World, alice: Caller, scheme: str) -> None:
    sender = create_sender(world, scheme, ordering_key_pointer="/a")
    bodies = [b"", b"null", b'"x"', b"{", b"{}{}", b'{"a": NaN}', b'{"a": 1e999}', b"\0"]
    bodies += [b'{"a": "\\ud800", "id": "\\ud800"}', b"\xef\xbb\xbf{}", b"[" * 100_000, b"a=1"]
    bodies += [b' {"a":' + b"[" * 64 + b"]" * 64 + b"}", b"line\n" * (LIMIT // 5)]
    payloads = [{"text": body.decode()} for body in bodies]
    if scheme == "github":  # The other providers' libraries sign only text.
        bodies += [b'{"a": "\xff"}', "{}".encode("utf-16"), gzip.compress(b"{}"), b"\1" * LIMIT]
        payloads += [{"base64": b64encode(body).decode()} for body in bodies[-4:]]
    for body in bodies:
        assert sender.deliver(body, {"Content-Type": "", "Content-Encoding": "gzip"}) == "accepted"
    assert [event["payload"] for event in read_events(alice)] == payloads


def test_array_becomes_items(world: World, alice: Caller) -> None:
    items = [{"id": number, "text": "x" * 230} for number in range(100)]
    for pointer in ("/7/id", "/items/7/id"):
        sender = create_sender(world, name=pointer, ordering_key_pointer=pointer)
        sender.deliver(json.dumps(items).encode().ljust(LIMIT))
    found = [(event["payload"], event["ordering_key"]) for event in read_events(alice)]
    assert found == [({"items": items}, "7")] * 2


@pytest.mark.parametrize("chunked", [False, True])
def test_limit_applies_to_the_decoded_form(world: World, alice: Caller, *, chunked: bool) -> None:
    sender, text = create_sender(world), "长" * (LIMIT // 3 - 20)
    fields = {"text": text, "tag": ["a b", "c"], "empty": ""}
    wrapped = [{"payload": f'{{"text": "{text}{more}"}}'} for more in ("", "x" * 60)]
    for body in (
        *(urlencode(form, doseq=True).encode() for form in (fields, *wrapped)),
        b"5% free",
    ):
        headers = sender.sign(body) | {"Content-Type": "application/x-www-form-urlencoded"}
        send_over_wsgi(world, "POST", f"/in/{sender.source_id}", body, chunked=chunked, **headers)
    form, whole, cut, plain = (event["payload"] for event in read_events(alice))
    assert (form, whole, plain) == (fields, {"text": text}, {"text": "5% free"})
    assert (cut["truncated"], cut["head"][:11]) == (True, '{"text": "长')


def test_body_at_the_limits_of_a_payload_is_kept(world: World, alice: Caller) -> None:
    body = (b' {"a":' + b"[" * 63 + b"]" * 63 + b"}").ljust(LIMIT)
    sender = create_sender(world)
    sender.deliver(body)
    sender.deliver(body + b" ")
    whole, cut = read_events(alice)
    assert whole["payload"] == json.loads(body)
    assert_describes(cut["payload"], body + b" ")


def test_missing_field_does_not_copy_the_body() -> None:
    body = DeliveryBody(json.dumps({"ref": "main", "text": "x" * 200_000}).encode(), LIMIT)
    assert body.find("/ref") == "main"
    tracemalloc.start()
    try:
        assert body.find("/action") is None
        assert tracemalloc.get_traced_memory()[1] < body.size / 2
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("settings", [{"payload_limit_bytes": 1024}])
def test_description_fits_the_smallest_payload_limit(world: World, alice: Caller) -> None:
    create_sender(world).deliver(b"\x01" * 2_000)
    assert 900 < len(json.dumps(read_events(alice)[0]["payload"])) <= 1024


@pytest.mark.parametrize("scheme", SCHEMES[1:])
def test_type_and_id_are_found_after_a_large_value(
    world: World, alice: Caller, scheme: str
) -> None:
    def deliver(number: int, name: str, attempt: int) -> str:
        fields = json.loads(build_body(number, type=name, event={"type": name}, key=1.5))
        body = json.dumps({"data": FILLER, **fields, "more": FILLER[:attempt]}, indent=1)
        return sender.deliver(body.encode(), message_id=str(number))

    sender = create_sender(world, scheme, types=["paid"], ordering_key_pointer="/key")
    outcomes = [deliver(1, "paid", 1), deliver(1, "paid", 2), deliver(2, "other", 1)]
    assert outcomes == ["accepted", "duplicate", "ignored"]
    assert [event["ordering_key"] for event in read_events(alice)] == ["1.5"]


def test_filter_keeps_a_delivery_whose_type_was_not_read(world: World, alice: Caller) -> None:
    sender = create_sender(world, "stripe", types=["paid"])
    assert sender.deliver(b"no type") == "ignored"
    sender.deliver(json.dumps({"a": FILLER, "type": "paid", "b": FILLER}).encode())
    assert [event["type"] for event in read_events(alice)] == ["stripe.unknown"]


def test_form_becomes_its_json(world: World, alice: Caller) -> None:
    sender = create_sender(world, types=["issues.opened"])
    headers = {"Content-Type": "application/x-www-form-urlencoded", "X-GitHub-Event": "issues"}
    for action, outcome in (("closed", "ignored"), ("opened", "accepted")):
        body = urlencode({"payload": build_body(action=action, text="1+1 & ä%")}).encode()
        assert sender.deliver(body, headers) == outcome
    assert sender.deliver(body, headers) == "duplicate"
    assert build_body(action="opened", text="1+1 & ä%") in alice.get("A/inbox").data


@pytest.mark.parametrize("scheme", SCHEMES[1:])
def test_any_id_identifies_a_delivery(world: World, scheme: str) -> None:
    sender = create_sender(world, scheme)
    for text in ("", "x" * 5_000, "x" * 5_001, "a.b c"):
        body = build_body(id=text + "\0", event_id=text + "\0")
        outcomes = [sender.deliver(body, message_id=text) for _ in range(2)]
        assert outcomes == ["accepted", "duplicate"]


@pytest.mark.parametrize("scheme", SCHEMES)
def test_large_forgery_is_only_counted(
    world: World, scheme: str, record_statements: Callable[[], Any]
) -> None:
    sender, body = create_sender(world, scheme), build_body().ljust(4 * LIMIT)
    headers = sender.sign(body)
    with record_statements() as statements:
        forged = body[: 2 * LIMIT] + b"\n" + body[2 * LIMIT + 1 :]
        assert sender.post(forged, headers).status_code == 401
    writes = [text.split()[:2] for text in statements if not text.startswith("SELECT")]
    assert writes == [["UPDATE", "restante_source_count"]]


def test_secret_that_expires_during_the_upload_is_refused(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    def update_slowly(check: SignatureCheck, piece: bytes) -> None:
        world.pass_time(86_401)
        update(check, piece)

    sender, update = create_sender(world), SignatureCheck.update
    sender.update(secret=OTHER_SECRET)
    monkeypatch.setattr(SignatureCheck, "update", update_slowly)
    assert sender.send(b"{}".ljust(LIMIT + 9)).status_code == 401
