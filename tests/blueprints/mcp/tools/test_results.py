"""Results are complete and bounded, and text that others wrote is inside an untrusted block."""

from __future__ import annotations

import json
from decimal import Decimal
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from blueprints.mcp.tools.results import RESULT_BYTES, build_source, fit, render_text
from blueprints.model_text.untrusted import Untrusted
from tests.blueprints.support.mcp import build_request
from tests.blueprints.support.mcp_model import HOSTILE, ToolCaller, read_block
from tests.support.world import Caller


def test_text_written_by_others_appears_only_inside_a_block(
    model: ToolCaller, alice: Caller
) -> None:
    """`Model.call` checks that THEIRS appears nowhere else."""
    keys = {name: f"THEIRS-{name}" for name in ("type", "correlation_id", "ordering_key")}
    event_id = alice.publish(alice, payload={"THEIRS": HOSTILE}, **keys)[0]["event_id"]
    first = model.claim()["lease"]
    model.ok("renew", lease=first, progress={"THEIRS": 1})
    model.ok("release", lease=first, error="THEIRS", delay_seconds=0)
    lease = model.claim()
    assert model.content(lease).items() >= {**keys, "progress": {"THEIRS": 1}}.items()
    assert model.content(model.ok("held")["leases"][0]) == model.content(lease)
    model.ok("ack", lease=lease["lease"], result=[HOSTILE])
    content = model.content(model.ok("receipt", event_id=event_id))
    assert (content["result"], content["progress"]) == ([HOSTILE], {"THEIRS": 1})
    assert content["last_error"]["message"] == "THEIRS"
    model.ok("memory_put", key="THEIRS/é ?", value=HOSTILE * 200)
    for result in (model.ok("memory_get", key="THEIRS/é ?"), model.ok("memory_get")):
        assert model.content(result)[0]["value"] == HOSTILE * 200


@pytest.mark.slow
@pytest.mark.parametrize(
    "result", ["text", "null", "[1]", "", 0, False, 2**70, [], {"review": "é" * 10_000}], ids=type
)
def test_any_json_result_reaches_the_sender_unchanged(
    model: ToolCaller, alice: Caller, result: Any
) -> None:
    event_id = alice.publish(alice)[0]["event_id"]
    model.ok("ack", lease=model.claim()["lease"], result=result)
    received = model.content(model.ok("receipt", event_id=event_id))["result"]
    assert (received, type(received)) == (result, type(result))


def test_payload_is_stored_byte_for_byte_and_shown_with_its_digits(
    model: ToolCaller, alice: Caller
) -> None:
    payload = (
        '{\n  "type": "t",\r\n\t"n": [0.10000000000000000001, 123456789012345678901234567890]}'
    )
    arguments = {"payload": "PAYLOAD", "to": ["alice"]}
    body, headers = build_request("tools/call", {"name": "publish", "arguments": arguments})
    text = json.dumps(body).replace('"PAYLOAD"', payload)
    alice.post("/mcp", data=text, headers=headers, content_type="application/json")
    assert payload in alice.get("A/inbox").text
    numbers = model.content(model.claim())["payload"]["n"]
    assert numbers == [Decimal("0.10000000000000000001"), 123456789012345678901234567890]


def test_oversized_result_is_an_error_and_keeps_the_lease(model: ToolCaller, alice: Caller) -> None:
    alice.publish(alice)
    lease = model.claim()["lease"]
    assert "smaller" in model.fails("ack", lease=lease, result="x" * 270_000)
    assert model.leases["held"] == [lease]
    model.ok("ack", lease=lease, result="short")


def test_large_payloads_and_long_lists_are_reachable_through_read_more(
    model: ToolCaller, alice: Caller
) -> None:
    texts = {
        alice.publish(alice, payload={"text": text}, priority=index % 3)[0]["event_id"]: text
        for index, text in enumerate(["<" * 5_000, *["y" * 900] * 19])
    }
    for _ in range(2):
        assert len(model.ok("claim", limit=10)["leases"]) == 10
    found, page = {}, model.ok("held")
    while True:
        for item in page["leases"]:
            found[item["event_id"]] = model.content(item)["payload"]["text"]
            model.ok("ack", lease=item["lease"])
        if "continuation" not in page:
            break
        page = model.ok("read_more", continuation=page["continuation"])
    assert found == texts


def test_read_more_never_joins_parts_of_two_versions(model: ToolCaller) -> None:
    model.ok("memory_put", key="k", value="a" * 20_000)
    continuation = model.ok("memory_get", key="k")["continuation"]
    model.ok("memory_put", key="k", value="b" * 20_000)
    assert "has changed" in model.fails("read_more", continuation=continuation)


def test_progress_does_not_invalidate_a_continuation(model: ToolCaller, alice: Caller) -> None:
    alice.publish(alice, payload={"text": "x" * 20_000})
    lease = model.claim()
    model.ok("renew", lease=lease["lease"], progress={"step": 1})
    assert model.content(lease)["payload"] == {"text": "x" * 20_000}


@pytest.mark.parametrize(
    "source",
    [
        ("more_0", "0"),
        ("lease", "nothing"),
        ("receipt", "A"),
        ("receipt", "W10="),
        build_source("memory_put", {"key": "k", "value": 1}),
        build_source("memory_get", {"limit": 10**6}),
        build_source("memory_get", {}),
    ],
)
def test_invalid_continuation_is_an_error(model: ToolCaller, source: tuple[str, str]) -> None:
    model.fails("read_more", continuation="/".join((*source, "1", "0" * 8)))
    assert model.content(model.ok("memory_get")) == []


@given(st.text(max_size=8), st.integers(0, 3000))
def test_part_fits_the_limit_and_is_the_start_of_the_content(piece: str, count: int) -> None:
    content = Untrusted.of(piece * count, author="x", source=("a", "b"))
    assert json.loads(content.body) == piece * count
    page = fit({"untrusted_content": content, "next": "Go on."})
    as_json = json.dumps(page, ensure_ascii=False)
    assert len(render_text(page).encode()) <= len(as_json.encode()) <= RESULT_BYTES
    part = read_block(page["untrusted_content"])
    assert content.body.startswith(part)
    assert ("continuation" in page) == (part != content.body)
