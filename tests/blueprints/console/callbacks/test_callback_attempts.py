"""Test the page of a delivery attempt, and who may see network errors and response excerpts."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy import select

from restante.callbacks.delivery.excerpts import build_excerpt
from restante.egress.errors import FailureCause
from restante.models.callbacks import CallbackResponse
from tests.blueprints.console.support.browser import audit_entries, signed_in
from tests.blueprints.console.support.callbacks import CallbackSetup
from tests.blueprints.support.administration import administrator, run_bulk_jobs
from tests.blueprints.support.callbacks import call_out_to, deliver_once, http
from tests.support.jobs import make_job
from tests.support.world import World

BODY = b"<script>alert(1)</script> cannot book DE89 \xff\x00"


def fail_delivery(webhook: CallbackSetup) -> tuple[str, str]:
    """Fail one delivery with `BODY`, and return the IDs of the callback and the event."""
    callback_id, event_id = webhook.approve_new(), webhook.publish()
    webhook.respond_with(502, BODY)
    assert deliver_once(webhook.outside) == 1
    return callback_id, event_id


def count_excerpts(world: World) -> int:
    query = select(CallbackResponse.__table__)
    return len(world.state.database.run(lambda s: s.execute(query).all()))


def erase_event(world: World, event_id: str) -> None:
    service = administrator(world, "acme", "privacy", "tenant:data:erase")
    response = service.post(f"admin/events/{event_id}/erase", {"reason": "Requested"})
    assert response.status_code == 200, response.text


def test_attempts_name_their_event(webhook: CallbackSetup) -> None:
    callback_id, event_id = fail_delivery(webhook)
    for path in (webhook.open_latest_attempt(callback_id), f"/callbacks/{callback_id}"):
        webhook.admin.get(path)
        assert webhook.admin.page.one("a", href=f"/events/{event_id}").text == "#1 note"


def test_attempt_shows_headers_without_signatures(webhook: CallbackSetup) -> None:
    callback_id, event_id = fail_delivery(webhook)
    webhook.open_latest_attempt(callback_id)
    text = webhook.admin.page.text
    for expected in ("HTTP 502 Bad Gateway", f"webhook-id {event_id}", "Next retry"):
        assert expected in text
    for name in ("webhook-signature", "signature", "content-digest"):
        assert f" {name} Not stored" in text


def test_excerpt_is_escaped_audited_and_only_for_admins(webhook: CallbackSetup) -> None:
    callback_id, event_id = fail_delivery(webhook)
    path = webhook.open_latest_attempt(callback_id)
    assert "DE89" not in webhook.admin.answer.text
    html = webhook.admin.post(f"{path}/response", {"csrf": webhook.admin.token()}).text
    assert "&lt;script&gt;alert(1)&lt;/script&gt; cannot book DE89 \ufffd\\u0000" in html
    entry = audit_entries(webhook.world)[-1]
    assert (entry.action, entry.target) == ("payload.read", event_id)

    member = signed_in(webhook.world, email="operator@example.com")
    assert "Show response" not in member.get(path).text
    assert member.post(f"{path}/response", {"csrf": member.token()}).status_code == 403
    assert "DE89" not in webhook.agent.get(f"A/callbacks/{callback_id}/attempts").text
    webhook.does(callback_id, "reject")
    assert (
        "DE89" not in webhook.admin.post(f"{path}/response", {"csrf": webhook.admin.token()}).text
    )


def test_excerpt_is_erased_with_its_event(webhook: CallbackSetup) -> None:
    _, event_id = fail_delivery(webhook)
    assert count_excerpts(webhook.world) == 1
    erase_event(webhook.world, event_id)
    assert count_excerpts(webhook.world) == 0


def test_excerpt_of_a_test_delivery_is_erased_with_its_agent(webhook: CallbackSetup) -> None:
    callback_id, world = webhook.approve_new(), webhook.world
    webhook.respond_with(200, BODY)
    webhook.does(callback_id, "test")
    assert count_excerpts(world) == 1
    service = administrator(world, "acme", "privacy", "tenant:data:erase", "tenant:agents:write")
    service.post(f"admin/agents/{webhook.agent.id}/remove")
    service.post(f"admin/agents/{webhook.agent.id}/erase", {"reason": "Requested"})
    run_bulk_jobs(world)
    assert count_excerpts(world) == 0


def test_excerpt_is_not_stored_if_the_event_is_erased_during_the_request(
    webhook: CallbackSetup,
) -> None:
    webhook.approve_new()
    webhook.publish()

    def erase_then_fail(event: dict[str, Any]) -> bytes:
        erase_event(webhook.world, event["event_id"])
        return http(BODY, status=500)

    webhook.outside.receiver.answering = erase_then_fail
    assert deliver_once(webhook.outside) == 1
    assert count_excerpts(webhook.world) == 0


def test_excerpt_is_pruned_after_three_days(webhook: CallbackSetup) -> None:
    fail_delivery(webhook)
    webhook.world.pass_time(3 * 86_400 + 1)
    assert make_job("cleanup", webhook.world.state.database).run_once()["callback_response"] == 1


def test_excerpt_is_bounded_and_hides_internal_addresses() -> None:
    body = b"at 12:30:05 upstream 10.0.3.4:8080, [fd00::17]:80, ::1 and 8.8.8.8 std::bad"
    assert build_excerpt(body) == (
        "at 12:30:05 upstream [internal address]:8080, [[internal address]]:80, "
        "[internal address] and 8.8.8.8 std::bad"
    )
    assert build_excerpt(b"x" * 4096) == "x" * 1000 + "…"


@pytest.mark.slow
def test_members_see_the_network_cause_but_not_the_address(webhook: CallbackSetup) -> None:
    callback_id = webhook.approve_new()
    member = signed_in(webhook.world, email="operator@example.com")
    cases: list[tuple[dict[str, Any], FailureCause | None, str]] = [
        ({"error": "no such host"}, None, "DNS lookup failed"),
        ({"answers": [["10.0.0.7"]]}, None, "Blocked by the address policy"),
        ({}, FailureCause.CONNECT, "Connection failed"),
        ({}, FailureCause.TLS, "TLS failed"),
        ({}, FailureCause.TIMEOUT, "Timed out"),
    ]
    for network, cause, label in cases:
        call_out_to(webhook.world)
        for step in ("suspend", "resume"):  # This ends the previous pause.
            webhook.does(callback_id, step)
        webhook.publish()
        outside = call_out_to(webhook.world, **network)
        outside.receiver.failing = cause
        assert deliver_once(outside) >= 1
        path = webhook.open_latest_attempt(callback_id)
        assert f"Failed: {label}" in webhook.admin.page.text
        assert "10.0.0.7" not in webhook.admin.answer.text
        member.get(path)
        assert f"Failed: {label}" in member.page.text
        assert "10.0.0.7" not in member.answer.text
