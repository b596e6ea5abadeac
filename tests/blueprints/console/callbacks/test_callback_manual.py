"""Test "Send test delivery" and "Retry now"."""

from __future__ import annotations

import json
import ssl
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trustme
from sqlalchemy import update
from standardwebhooks import Webhook

from restante.callbacks.delivery.capacity import Capacity
from restante.callbacks.delivery.scheduler import is_current, lease_callbacks
from restante.callbacks.monitoring.manual import BURST
from restante.callbacks.registration.challenger import Challenger
from restante.models.callbacks import Callback
from restante_agent.callbacks import ChallengeResponse, Verifier
from tests.blueprints.console.support.browser import actions, signed_in
from tests.blueprints.console.support.callbacks import CallbackSetup
from tests.blueprints.support.callbacks import SECRET, deliver_once, http, registered
from tests.restante.egress.servers import egress_to, serving
from tests.support.world import World

pytestmark = pytest.mark.usefixtures("stopped_clock")


def update_callbacks(world: World, **values: Any) -> None:
    world.state.database.run(lambda s: s.execute(update(Callback).values(values)))


def test_test_delivery_reaches_an_https_receiver_with_valid_signatures(
    webhook: CallbackSetup, tmp_path: Path
) -> None:
    world, callback_id, authority = webhook.world, webhook.approve_new(), trustme.CA()
    event_id = webhook.publish()
    authority.cert_pem.write_to_path(ca_file := tmp_path / "ca.pem")

    def respond(connection: ssl.SSLSocket) -> None:
        update_callbacks(world, max_in_flight=5)  # This would block behind an open transaction.
        connection.sendall(http(b"Hello from the receiver"))

    with serving(authority, respond) as server:
        update_callbacks(world, url=server.url)
        for trusted, expected in ((None, "TLS failed"), (ca_file, "Hello from the receiver")):
            egress, state = egress_to(server, ca_file=trusted), world.state
            challenger = Challenger(state.database, egress, state.challenger.secrets)
            world.app.extensions["restante"] = replace(state, challenger=challenger)
            webhook.admin.get(webhook.does(callback_id, "test").headers["Location"])
            assert expected in webhook.admin.page.text

    (request,) = server.requests
    head, _, body = request.partition(b"\r\n\r\n")
    headers = dict(line.split(": ", 1) for line in head.decode().split("\r\n")[1:])
    assert Webhook(SECRET).verify(body, headers)["type"] == "callback_test"
    verifier = Verifier(secrets=[SECRET], jwks=world.client.get("/oauth/jwks.json").json)
    assert isinstance(verifier.verify("POST", server.url, headers, body), ChallengeResponse)
    event = webhook.agent.get(f"A/inbox/{event_id}").json
    assert (event["status"], event["attempts"]) == ("pending", 0)
    assert actions(world).count(("callback.test", "done")) == 2


def test_failed_tests_change_nothing_and_are_rate_limited(webhook: CallbackSetup) -> None:
    callback_id = webhook.approve_new()
    before = webhook.row(callback_id)._asdict()
    webhook.respond_with(410)
    statuses = [webhook.does(callback_id, "test").status_code for _ in range(BURST + 1)]
    assert statuses == [303] * BURST + [409]
    assert "too many test deliveries and retries. Nothing was sent." in webhook.admin.page.text
    assert "Ready:" in webhook.admin.page.text
    assert webhook.row(callback_id)._asdict() | {"manual_limit_resets_at": None} == before
    assert webhook.agent.get(f"A/callbacks/{callback_id}/attempts").json["attempts"] == []
    webhook.world.pass_time(30)
    assert webhook.does(callback_id, "test").status_code == 303


def test_submitting_the_test_form_twice_sends_one_request(webhook: CallbackSetup) -> None:
    path = f"/callbacks/{webhook.approve_new()}/test"
    webhook.respond_with(204)
    form = {"csrf": webhook.admin.token(), "form_key": "same"}
    first, second = (webhook.admin.post(path, form).headers["Location"] for _ in range(2))
    assert first == second
    assert [body["type"] for body in webhook.outside.receiver.bodies[1:]] == ["callback_test"]


def test_unapproved_callbacks_and_operators_cannot_test_or_retry(webhook: CallbackSetup) -> None:
    callback_id = registered(webhook.agent)
    member = signed_in(webhook.world, email="operator@example.com")
    for step in ("test", "retry"):
        assert webhook.does(callback_id, step).status_code == 409
        form = {"csrf": member.token()}
        assert member.post(f"/callbacks/{callback_id}/{step}", form).status_code == 403
    assert len(webhook.outside.receiver.addresses) == 1, "only the challenge connected"


def test_test_delivery_is_not_sent_if_the_callback_is_rejected_meanwhile(
    webhook: CallbackSetup,
) -> None:
    callback_id = webhook.approve_new()
    rejected = {"status": "rejected", "due_at": None, "challenge_due_at": None}
    webhook.outside.receiver.dialled = lambda: update_callbacks(webhook.world, **rejected)
    assert webhook.does(callback_id, "test").status_code == 409
    assert len(webhook.outside.receiver.requests) == 1


@pytest.mark.parametrize("status", [502, 422])
def test_retry_now_ends_the_backoff_of_the_callback_and_the_event(
    webhook: CallbackSetup, status: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("restante.callbacks.delivery.pacing.WAITS_SECONDS", (300,))
    # The random backoff of the event can otherwise be zero.
    monkeypatch.setattr("random.random", lambda: 1.0)
    callback_id = webhook.approve_new()
    event_id = webhook.publish(backoff={"base_seconds": 300, "max_seconds": 600})
    webhook.respond_with(status)
    assert deliver_once(webhook.outside) == 1
    webhook.world.pass_time(2)
    assert f"last delivery returned HTTP {status}." in webhook.page(callback_id)
    assert "Retry now" in webhook.admin.page.buttons()

    webhook.respond_with(204)
    for message in ("The retry has started.", "No delivery is waiting for a retry."):
        webhook.does(callback_id, "retry")
        assert message in webhook.admin.follow().text
    assert deliver_once(webhook.outside) == 1
    assert webhook.agent.get(f"A/inbox/{event_id}").json["status"] == "completed"
    assert actions(webhook.world).count(("callback.retry", "done")) == 1


def test_retry_now_leaves_a_running_lease_alone(webhook: CallbackSetup) -> None:
    callback_id = webhook.approve_new()
    webhook.publish()
    webhook.respond_with(502)
    deliver_once(webhook.outside)
    webhook.does(callback_id, "retry")
    run, ids = webhook.world.state.database.run, [webhook.row(callback_id).callback_id]
    (lease,) = run(lambda s: lease_callbacks(s, ids, Capacity())).leases
    before = webhook.row(callback_id)
    webhook.does(callback_id, "retry")
    assert webhook.row(callback_id) == before
    assert run(lambda s: is_current(s, lease))


def test_sdk_passes_an_event_with_the_test_type_to_the_handler(
    webhook: CallbackSetup, monkeypatch: pytest.MonkeyPatch
) -> None:
    webhook.approve_new()
    # An older version accepted this type, and its events may still be waiting.
    monkeypatch.setattr("restante.inbox.publishing.provenance.SERVER_TYPES", ())
    webhook.publish(type="callback_test")
    webhook.respond_with(204)
    deliver_once(webhook.outside)
    head, _, body = webhook.outside.receiver.requests[-1].partition(b"\r\n\r\n")
    headers = dict(line.split(": ", 1) for line in head.decode().split("\r\n")[1:])
    assert Verifier(secrets=[SECRET]).verify("POST", "", headers, body).body == json.loads(body)
