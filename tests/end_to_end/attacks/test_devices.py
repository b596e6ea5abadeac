"""Attacks on the device authorization grant."""

from __future__ import annotations

import re
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import timedelta
from hashlib import sha256

import pytest
from sqlalchemy import delete, select, update

from restante.auth.oauth.device_approval import (
    MAX_WRONG_CODES,
    MAX_WRONG_CODES_PER_TENANT,
    USER_CODE_ALPHABET,
    USER_CODE_LENGTH,
)
from restante.models.auth import DeviceAuthorization, FailedAttempt
from restante.storage.clock import database_now
from restante.tokens import hash_secret
from tests.end_to_end.attacks.logins import DEVICE, begin, change_device, poll
from tests.end_to_end.attacks.members import MemberSession, new_member
from tests.end_to_end.attacks.target_server import Attacker, TargetTenant

pytestmark = [pytest.mark.usefixtures("backend", "stopped_clock"), pytest.mark.all_databases]


@pytest.fixture
def manager(acme: TargetTenant) -> MemberSession:
    """Return a member who may approve devices for acme."""
    return new_member(acme)


def row_of(bob: Attacker, code: str) -> object:
    wanted = select(DeviceAuthorization.__table__).where(
        DeviceAuthorization.device_code_hash == hash_secret(code)
    )
    return bob.target_server.run(lambda s: s.execute(wanted).one())


def polled_before(bob: Attacker, code: str, seconds: float) -> None:
    now = bob.target_server.run(database_now)
    change_device(bob, code, polled_at=now - timedelta(seconds=seconds))


def test_fast_polling_is_slowed_down(bob: Attacker) -> None:
    code = begin(bob)["device_code"]
    assert poll(bob, code).error == "400 authorization_pending"
    for before, error, interval in (
        (1, "400 slow_down", 10),
        (6, "400 slow_down", 15),
        (16, "400 authorization_pending", 15),
    ):
        polled_before(bob, code, before)
        assert poll(bob, code).error == error
        assert row_of(bob, code).interval_seconds == interval


def test_unapproved_code_is_pending(bob: Attacker) -> None:
    begun = begin(bob)
    assert begun["interval"] == 5
    for _ in range(3):
        assert poll(bob, begun["device_code"]).error == "400 authorization_pending"
        polled_before(bob, begun["device_code"], 6)


def test_expired_code_is_rejected(bob: Attacker, manager: MemberSession) -> None:
    begun = begin(bob)
    over = bob.target_server.run(database_now) - timedelta(seconds=1)
    change_device(bob, begun["device_code"], expires_at=over)
    assert poll(bob, begun["device_code"]).error == "400 expired_token"
    page = manager.approve(begun["user_code"])
    assert page.status_code == 404
    assert b"Code not found" in page.data
    assert row_of(bob, begun["device_code"]).status == "pending"
    approved = begin(bob)
    assert manager.approve(approved["user_code"]).status_code == 200
    change_device(bob, approved["device_code"], expires_at=over)
    assert poll(bob, approved["device_code"]).error == "400 expired_token"


def test_denied_code_returns_access_denied(bob: Attacker, manager: MemberSession) -> None:
    begun = begin(bob)
    assert manager.refuse(begun["user_code"]).status_code == 200
    for _ in range(2):
        assert poll(bob, begun["device_code"]).error == "400 access_denied"
    manager.approve(begun["user_code"])
    assert poll(bob, begun["device_code"]).error == "400 access_denied"


def test_device_code_works_only_once(bob: Attacker, manager: MemberSession) -> None:
    begun = begin(bob)
    assert manager.approve(begun["user_code"]).status_code == 200
    with ThreadPoolExecutor(6) as pool:
        futures = [pool.submit(poll, bob, begun["device_code"]) for _ in range(6)]
        responses = [one.result() for one in futures]
    assert sorted(response.status_code for response in responses) == [200] + [400] * 5
    assert {a.error for a in responses if a.status_code == 400} == {"400 invalid_grant"}
    assert poll(bob, begun["device_code"]).error == "400 invalid_grant"
    assert len(bob.target_server.audited("token.issue", bob.id)) == 1


def test_code_of_another_client_is_rejected(
    bob: Attacker, acme: TargetTenant, manager: MemberSession
) -> None:
    begun, eve = begin(bob), acme.agent()
    for other in (eve.id, "restante-agent", "agt_" + "0" * 32):
        assert poll(bob, begun["device_code"], other).error == "400 invalid_grant"
    assert manager.approve(begun["user_code"]).status_code == 200
    assert poll(bob, begun["device_code"], eve.id).error == "400 invalid_grant"
    assert poll(bob, begun["device_code"]).status_code == 200


def test_user_code_guessing_is_rate_limited(
    bob: Attacker, acme: TargetTenant, manager: MemberSession
) -> None:
    """The limits per minute are 10 per member or address, and 200 per tenant."""
    bob.target_server.change(delete(FailedAttempt))
    code = begin(bob)["user_code"]
    csrf = manager.read_csrf()
    for _ in range(MAX_WRONG_CODES):
        assert manager.post("/device", csrf=csrf, user_code="BCDFG-BCDFG").status_code == 404
    for target in ("/device", "/device/approve", "/device/refuse"):
        response = manager.post(target, csrf=csrf, user_code=code, same="yes")
        assert response.status_code == 429
        assert 1 <= int(response.headers["Retry-After"]) <= 60
    # The limit follows the member to another address, and applies to others at the same address.
    moved = replace(manager, client=bob.target_server.connect())
    assert moved.post("/device", csrf=csrf, user_code=code).status_code == 429
    beside = replace(new_member(acme), client=manager.client)
    assert beside.post("/device", user_code=code).status_code == 429
    # Many members from many addresses have used all but two of the tenant's attempts.
    subject = f"user_code:{acme.id.hex()}"
    together = FailedAttempt.subject_hash == sha256(subject.encode()).digest()
    counted = update(FailedAttempt).where(together)
    bob.target_server.change(counted.values(failures=MAX_WRONG_CODES_PER_TENANT - 2))
    for _ in range(2):
        assert new_member(acme).approve("BCDFG-BCDFG").status_code == 404
    assert new_member(acme).approve(code).status_code == 429
    # The guesses allowed during a code's lifetime succeed with a probability of at most 2^-32.
    assert len(USER_CODE_ALPHABET) ** USER_CODE_LENGTH / 2**32 >= MAX_WRONG_CODES_PER_TENANT * 10
    bob.target_server.change(delete(FailedAttempt))
    assert manager.approve(code).status_code == 200


def test_opening_verification_url_does_not_approve(bob: Attacker, manager: MemberSession) -> None:
    """Approval needs the form, which is bound to the member's session."""
    begun = begin(bob)
    target = begun["verification_uri_complete"].removeprefix(bob.target_server.issuer)
    for _ in range(2):
        page = manager.get(target)
        assert page.status_code == 200
        assert begun["user_code"].encode() in page.data
    for csrf in ("", "x", new_member(bob.tenant).read_csrf()):
        response = manager.post(
            "/device/approve", csrf=csrf, user_code=begun["user_code"], same="yes"
        )
        assert response.status_code == 403
    assert manager.get(f"/device/approve?user_code={begun['user_code']}").status_code == 303
    assert row_of(bob, begun["device_code"]).status == "pending"
    assert poll(bob, begun["device_code"]).error == "400 authorization_pending"
    shown = manager.post("/device", user_code=begun["user_code"])
    assert shown.status_code == 200
    for told in (b"agent:a:claim", b"agent:a:read", begun["user_code"].encode()):
        assert told in shown.data
    assert row_of(bob, begun["device_code"]).status == "pending"


def test_member_of_another_tenant_cannot_approve(bob: Attacker, manager: MemberSession) -> None:
    begun = begin(bob)
    stranger = new_member(bob.target_server.tenant())
    for target in ("/device", "/device/approve", "/device/refuse"):
        foreign, nobody = (
            stranger.post(target, user_code=code, same="yes")
            for code in (begun["user_code"], "ZZZZZ-XXXXX")
        )
        assert foreign.status_code == nobody.status_code == 404
        pages = [
            re.sub(
                rb'<code>[^<]*</code>|Signed in [^<]* ago|"form_key" value="[^"]*"', b"", page.data
            ).replace(code.encode(), b"")
            for page, code in ((foreign, begun["user_code"]), (nobody, "ZZZZZ-XXXXX"))
        ]
        assert pages[0] == pages[1]
    assert row_of(bob, begun["device_code"]).status == "pending"
    assert manager.approve(begun["user_code"]).status_code == 200


def test_unknown_code_is_rejected(bob: Attacker) -> None:
    for code in ("rstd_" + "A" * 43, "x", "\x00", "\u00e9", "A" * 9000, "' OR 1=1 -- "):
        assert poll(bob, code).error == "400 invalid_grant"
    form = {"grant_type": DEVICE, "client_id": bob.id}
    assert bob.client.form("/oauth/token", **form).error == "400 invalid_request"
