"""Test signed API requests: keys, nonces and required signatures."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

import pytest
from sqlalchemy import update

from restante.audit.entries import Action
from restante.audit.listing import list_entries
from restante.models.accounts import Tenant
from restante.operations import epochs
from tests.blueprints.support.problems import problem
from tests.blueprints.support.signed_requests import AUTHORITY, CLAIM, JSON, create_signer, signed
from tests.support.signer import Signer
from tests.support.world import Caller, World, unknown_id, verbs

pytestmark = pytest.mark.quick


@pytest.fixture
def settings() -> dict[str, object]:
    return {"public_url": f"https://{AUTHORITY}"}


def require(world: World, *, wanted: bool = True) -> None:
    """Set whether tenants require signatures."""
    world.state.database.run(lambda s: s.execute(update(Tenant).values(require_signatures=wanted)))


def test_signed_requests_with_body_or_query_are_accepted(alice: Caller, signer: Signer) -> None:
    assert signed(alice, signer, "POST", "A/inbox/claim", CLAIM).json["events"] == []
    assert signed(alice, signer, "GET", "A/inbox").status_code == 200
    assert signed(alice, signer, "GET", "A/inbox?limit=5&status=open").status_code == 200
    assert signed(alice, signer, "GET", "A/inbox?").status_code == 200
    assert signed(alice, signer, "POST", "agents/me/inbox/claim", CLAIM).status_code == 200
    assert signed(alice, signer, "GET", "A/inbox/evt_%2F%41").status_code == 404


def test_event_records_whether_its_request_was_signed(alice: Caller, bob: Caller) -> None:
    mine = create_signer(bob)
    body = b'{"project": "main", "payload": {"type": "t"}}'
    path = f"/api/v1/agents/{alice.id}/events"
    assert signed(bob, mine, "POST", path, body).status_code == 201
    assert bob.call("POST", path, data=body, headers=JSON).status_code == 201
    events = alice.get("A/inbox").json["events"]
    assert [e["producer"]["signed"] for e in events] == [True, False]


def test_host_is_normalized_before_verification(alice: Caller, signer: Signer) -> None:
    for host in ("Inbox.Example.COM", f"{AUTHORITY}:443"):
        response = signed(alice, signer, "POST", "A/inbox/claim", CLAIM, fields={"Host": host})
        assert response.status_code == 200


def test_extra_components_in_any_order_are_verified(alice: Caller, signer: Signer) -> None:
    components = (
        "content-type",
        "content-digest",
        "@path",
        "@authority",
        "authorization",
        "@method",
    )
    extra = {"content-type": "application/json", "authorization": f"Bearer {alice.token}"}
    options: dict[str, Any] = {"components": components, "extra": extra, "more": ';tag="t";x=1'}
    response = signed(alice, signer, "POST", "A/inbox/claim", CLAIM, **options)
    assert response.status_code == 200
    other = signed(
        alice,
        signer,
        "POST",
        "A/inbox/claim",
        CLAIM,
        fields={"Content-Type": "text/plain"},
        **options,
    )
    assert problem(other) == (401, "signature-invalid")


def test_nonce_is_single_use_per_key(alice: Caller, bob: Caller, signer: Signer) -> None:
    nonce = "the-same-nonce-again"
    assert signed(alice, signer, "GET", "A/inbox/stats", nonce=nonce).status_code == 200
    again = signed(alice, signer, "POST", "A/inbox/claim", CLAIM, nonce=nonce)
    assert problem(again) == (401, "signature-nonce-replayed")
    alice = alice.signed_in()
    assert (
        signed(alice, create_signer(alice), "GET", "A/inbox/stats", nonce=nonce).status_code == 200
    )
    assert signed(bob, create_signer(bob), "GET", "A/inbox/stats", nonce=nonce).status_code == 200


def test_rejected_signature_does_not_consume_its_nonce(alice: Caller, signer: Signer) -> None:
    nonce = "to-be-used-in-a-moment"
    forged = {"fields": {"Signature": "sig1=:AAAA:"}}
    refused = signed(alice, signer, "GET", "A/inbox/stats", nonce=nonce, **forged)
    assert problem(refused) == (401, "signature-invalid")
    swapped = signed(
        alice, signer, "POST", "A/inbox/claim", CLAIM, nonce=nonce, sent={"data": b"{}"}
    )
    assert problem(swapped) == (400, "digest-mismatch")
    assert signed(alice, signer, "GET", "A/inbox/stats", nonce=nonce).status_code == 200


def test_failed_request_consumes_its_nonce(alice: Caller, signer: Signer) -> None:
    nonce = "of-a-call-that-is-422"
    first = signed(alice, signer, "POST", "A/inbox/claim", b'{"limit": 0}', nonce=nonce)
    assert first.status_code == 422
    second = signed(alice, signer, "POST", "A/inbox/claim", CLAIM, nonce=nonce)
    assert problem(second) == (401, "signature-nonce-replayed")


def test_keys_of_other_principals_look_unknown(
    world: World, alice: Caller, bob: Caller, ci: Caller, signer: Signer
) -> None:
    world.tenant("rival", "main")
    foreign = create_signer(world.agent("rival", "alice", verbs("main")))
    absent = Signer(unknown_id("key"), "x" * 43, AUTHORITY)
    no_id = Signer("nonsense", "x" * 43, AUTHORITY)
    responses = [
        signed(alice, one, "GET", "A/inbox/stats")
        for one in (create_signer(bob), foreign, absent, no_id)
    ]
    responses.append(signed(ci, signer, "GET", "/api/v1/events?correlation_id=x"))
    for response in responses:
        assert problem(response) == (401, "signature-unknown-key")
        assert response.json["detail"] == responses[0].json["detail"]


def test_required_signatures_apply_to_agent_writes(
    world: World, alice: Caller, ci: Caller, signer: Signer
) -> None:
    require(world)
    for method, path in (("POST", "A/inbox/claim"), ("DELETE", "A/memory/main/key")):
        response = alice.call(method, path, data=CLAIM, headers=JSON)
        assert problem(response) == (401, "signature-missing")
        assert "content-digest" in response.headers["Accept-Signature"]
    absent = f"/api/v1/agents/{unknown_id('agt')}/inbox/claim"
    assert problem(alice.post(absent, {})) == (401, "signature-missing")
    # Reads and services need no signature.
    assert alice.get("A/inbox").status_code == 200
    sent = {"recipients": [alice.id], "project": "main", "payload": {"type": "t"}}
    assert ci.post("events", sent).status_code == 201
    assert len(signed(alice, signer, "POST", "A/inbox/claim", CLAIM).json["events"]) == 1


def test_optional_signature_is_still_verified(alice: Caller, signer: Signer) -> None:
    forged = {"fields": {"Signature": "sig1=:AAAA:"}}
    response = signed(alice, signer, "POST", "A/inbox/claim", b"{}", **forged)
    assert problem(response) == (401, "signature-invalid")
    stream = signed(alice, signer, "GET", "A/subscribe", **forged)
    assert problem(stream) == (401, "signature-invalid")
    assert signed(alice, signer, "HEAD", "A/subscribe").status_code == 200


def test_rejected_signature_is_audited_once(world: World, alice: Caller, signer: Signer) -> None:
    signed(alice, signer, "GET", "A/inbox/stats", fields={"Signature": "sig1=:AAAA:"})
    page = world.state.database.run(
        lambda s: list_entries(s, world.tenants["acme"], limit=10, action=Action.SIGNATURE_REFUSE)
    )
    (entry,) = page.items
    assert (entry.actor_id, entry.outcome, entry.reason) == (
        alice.id,
        "refused",
        "SignatureInvalid",
    )


def test_first_signed_request_adds_only_the_statement_for_its_nonce(
    alice: Caller, signer: Signer, record_statements: Callable[[], Any]
) -> None:
    alice.get("A/inbox/stats")
    with record_statements() as plain:
        assert alice.get("A/inbox/stats").status_code == 200
    with record_statements() as own:
        assert signed(alice, signer, "GET", "A/inbox/stats").status_code == 200
    assert plain
    assert len(own) == len(plain) + 1
    assert sum("restante_signature_nonce" in statement for statement in own) == 1


def test_signatures_from_before_a_restore_count_as_replayed(
    world: World, alice: Caller, signer: Signer
) -> None:
    """A restore loses nonces, so any earlier signature may have been used."""
    earlier = int(time.time()) - 10
    assert signed(alice, signer, "GET", "A/inbox/stats", created=earlier).status_code == 200
    world.state.database.run(epochs.begin)
    before = signed(alice, signer, "GET", "A/inbox/stats", created=earlier)
    assert problem(before) == (401, "signature-nonce-replayed")
    after = signed(alice, signer, "GET", "A/inbox/stats", created=int(time.time()) + 2)
    assert after.status_code == 200
