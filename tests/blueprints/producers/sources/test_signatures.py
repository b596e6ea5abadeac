"""A source accepts what its provider's library signs, and nothing else."""

from __future__ import annotations

import hmac
from base64 import b64encode

import pytest

from tests.blueprints.support.problems import problem
from tests.blueprints.support.sources import (
    OTHER_SECRET,
    SCHEMES,
    SECRET,
    SIGNATURE_HEADERS,
    build_body,
    create_sender,
)
from tests.support.world import Caller, World, unknown_id

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("alice")]
BODY = build_body()
INVALID = (401, "webhook-signature-invalid")
HOSTILE_VALUES = (
    *(
        "",
        " ",
        "=",
        ",",
        "sha256=",
        "v0=",
        "v1,",
        "t=,v1=",
        "t=1,v1=\xff",
        "sha256=\xe4",
        "v1,\xe4",
    ),
    *("-1", "1e9", "nan", "\xb2", "9" * 5000, "v1," * 2000, "☃"),
)


@pytest.mark.parametrize("scheme", SCHEMES)
def test_forged_delivery_is_401_and_does_not_use_its_key(
    world: World, alice: Caller, scheme: str
) -> None:
    sender = create_sender(world, scheme)
    assert problem(sender.post(BODY, {})) == INVALID
    assert problem(sender.send(BODY, secret=OTHER_SECRET)) == INVALID
    assert problem(sender.post(BODY + b" ", sender.sign(BODY))) == INVALID
    assert problem(sender.post(b"not JSON", sender.sign(BODY))) == INVALID
    assert (alice.claim(), sender.counts()) == ([], {"bad_signature": 4})
    assert sender.deliver(BODY) == "accepted"
    prefix = "webhook" if scheme == "standard_webhooks" else scheme
    assert [event["type"] for event in alice.claim()] == [f"{prefix}.push"]


@pytest.mark.slow
@pytest.mark.parametrize("scheme", SCHEMES)
def test_hostile_value_in_a_signed_header_is_401(world: World, scheme: str) -> None:
    sender = create_sender(world, scheme)
    valid = sender.sign(BODY)
    for name in valid.keys() - {"X-GitHub-Event", "X-GitHub-Delivery"}:
        for value in HOSTILE_VALUES:
            assert problem(sender.post(BODY, valid | {name: value})) == INVALID, (name, value)


@pytest.mark.parametrize("scheme", SCHEMES[1:])
def test_timestamp_must_be_within_five_minutes(world: World, scheme: str) -> None:
    sender = create_sender(world, scheme)
    for age, word in ((301, "past"), (-400, "future")):
        response = sender.send(BODY, age=age)
        assert problem(response) == INVALID
        assert word in response.json["detail"]
    assert sender.deliver(BODY, age=200) == "accepted"
    assert sender.deliver(BODY, age=-300) == "duplicate"


@pytest.mark.parametrize("timestamp", ["", "soon", "-5", "1.5", "9" * 5000])
def test_signed_timestamp_that_is_no_time_is_401(world: World, timestamp: str) -> None:
    signature = hmac.digest(SECRET.encode(), f"{timestamp}.".encode() + BODY, "sha256").hex()
    headers = {"Stripe-Signature": f"t={timestamp},v1={signature}"}
    assert problem(create_sender(world, "stripe").post(BODY, headers)) == INVALID


def test_signatures_are_compared_in_constant_time(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    sender = create_sender(world)
    monkeypatch.setattr(hmac, "compare_digest", lambda *_: False)
    assert problem(sender.send(BODY)) == INVALID


def test_github_sha1_signature_is_refused(world: World) -> None:
    sha1 = "sha1=" + hmac.digest(SECRET.encode(), BODY, "sha1").hex()
    sender = create_sender(world)
    for name in ("X-Hub-Signature", "X-Hub-Signature-256"):
        assert problem(sender.post(BODY, {name: sha1, "X-GitHub-Event": "push"})) == INVALID


def test_stripe_accepts_any_v1_signature_but_never_v0(world: World) -> None:
    sender = create_sender(world, "stripe")
    timestamp, valid = sender.sign(BODY)["Stripe-Signature"].split(",")
    wrong = "v1=" + "0" * 64
    downgraded = f"{timestamp},{wrong},{valid.replace('v1=', 'v0=')}"
    assert problem(sender.post(BODY, {"Stripe-Signature": downgraded})) == INVALID
    several = f"{timestamp},{wrong},{valid},{wrong},v0=abc"
    assert sender.deliver(BODY, {"Stripe-Signature": several}) == "accepted"


def test_standard_webhooks_accepts_several_signatures_and_svix_headers(world: World) -> None:
    sender = create_sender(world, "standard_webhooks")
    headers = sender.sign(BODY)
    headers["webhook-signature"] = f"v1a,abc v1,AAAA {headers['webhook-signature']} v2,x"
    assert sender.post(BODY, headers).json["outcome"] == "accepted"
    svix = {name.replace("webhook-", "svix-"): value for name, value in headers.items()}
    assert sender.post(BODY, svix).json["outcome"] == "duplicate"
    # An id under the other name is not signed, so it must not become the key.
    assert sender.post(BODY, svix | {"webhook-id": "new"}).json["outcome"] == "duplicate"
    assert sender.post(BODY, headers | {"svix-id": "new"}).json["outcome"] == "duplicate"


def test_standard_webhooks_id_is_verified_as_it_was_sent(world: World) -> None:
    sender = create_sender(world, "standard_webhooks")
    as_wsgi_passes_it = {"webhook-id": "msg_ä".encode().decode("latin-1")}
    assert sender.deliver(BODY, as_wsgi_passes_it, message_id="msg_ä") == "accepted"


def test_standard_webhooks_secret_without_prefix_is_base64_or_text(world: World) -> None:
    bare = SECRET.removeprefix("whsec_")
    sender = create_sender(world, "standard_webhooks", secret=bare)
    assert sender.deliver(build_body(1), secret=bare) == "accepted"
    assert sender.deliver(build_body(2), secret=b64encode(bare.encode()).decode()) == "accepted"


@pytest.mark.parametrize(
    ("shown", "key"),
    [
        (f"v1,{SECRET}", SECRET),
        (OTHER_SECRET.replace("+", "-"), OTHER_SECRET),
        (SECRET, b64encode(SECRET.encode()).decode()),
        ("polar_whs_abc", b64encode(b"polar_whs_abc").decode()),
    ],
)
def test_standard_webhooks_secret_works_as_shown(world: World, shown: str, key: str) -> None:
    sender = create_sender(world, "standard_webhooks", secret=shown)
    assert sender.deliver(BODY, secret=key) == "accepted"


def test_unusable_standard_webhooks_secret_is_rejected_with_the_form(world: World) -> None:
    sender = create_sender(world, "standard_webhooks")
    for shown in ("whpk_abcd", "v1a,whsk_abcd", f'"{SECRET}"', f"v1,{SECRET}|v1,{OTHER_SECRET}"):
        response = sender.call("PATCH", secret=shown)
        assert (response.status_code, "whsec_ followed by" in response.text) == (422, True)


def test_slack_url_verification_is_answered_only_if_signed(world: World, alice: Caller) -> None:
    sender = create_sender(world, "slack", types=["slack.message"])
    body = b'{"token": "x", "challenge": "3eZbrw1aBm2r", "type": "url_verification"}'
    forged = sender.send(body, secret=OTHER_SECRET)
    assert problem(forged) == INVALID
    assert "3eZbrw1aBm2r" not in forged.text
    for _ in range(2):
        response = sender.send(body)
        assert (response.status_code, response.json) == (200, {"challenge": "3eZbrw1aBm2r"})
    assert sender.send(b'{"challenge": 7, "type": "url_verification"}').status_code == 200
    assert alice.claim() == []


@pytest.mark.parametrize("scheme", SCHEMES)
def test_replaced_secret_is_valid_for_24_hours(world: World, scheme: str) -> None:
    sender = create_sender(world, scheme)
    assert sender.deliver(build_body(1)) == "accepted"
    for _ in range(2):  # A repeated request does not push the old secret out.
        assert sender.update(secret=OTHER_SECRET)["old_secret_expires_at"] is not None
    assert sender.deliver(build_body(1), secret=OTHER_SECRET) == "duplicate"
    world.pass_time(23.9 * 3600)
    assert sender.deliver(build_body(2)) == "accepted"
    world.pass_time(0.2 * 3600)
    assert problem(sender.send(build_body(3))) == INVALID
    assert sender.deliver(build_body(3), secret=OTHER_SECRET) == "accepted"
    assert sender.call("GET").json["old_secret_expires_at"] is None


def test_leaked_secret_can_be_revoked_at_once(world: World) -> None:
    sender = create_sender(world)
    sender.update(secret=OTHER_SECRET, revoke_old_secrets=True)
    assert problem(sender.send(BODY)) == INVALID
    assert sender.deliver(BODY, secret=OTHER_SECRET) == "accepted"


def test_five_replaced_secrets_are_valid_and_the_shortest_used_end_first(world: World) -> None:
    sender = create_sender(world, secret="secret-0")
    for number, minutes_in_use in enumerate((9, 1, 8, 2, 7, 0, 0), 1):
        sender.update(secret=f"secret-{number}")
        world.pass_time(minutes_in_use * 60)
    valid = [n for n in range(8) if sender.send(BODY, secret=f"secret-{n}").status_code == 200]
    assert valid == [0, 1, 3, 5, 6, 7]


def test_rules_for_api_clients_do_not_apply(world: World) -> None:
    admin_service = world.service("acme", "boss", ["tenant:agents:write"])
    assert (
        admin_service.call("PATCH", "admin/tenant", json={"require_signatures": True}).status_code
        == 200
    )
    sender = create_sender(world)
    unrelated = {
        "Origin": "https://elsewhere.example",
        "Sec-Fetch-Site": "cross-site",
        "Authorization": "Basic dXNlcjpwYXNz",
        "Signature": "sig=:AAAA:",
        "Idempotency-Key": "same",
    }
    for number in range(2):
        assert sender.deliver(build_body(number), unrelated) == "accepted"


def test_unknown_source_is_404(world: World) -> None:
    headers = {SIGNATURE_HEADERS["github"]: "sha256=0"}
    for source_id in (unknown_id("src"), unknown_id("agt"), "src_%00", "x"):
        for body in (BODY, b"x" * 300_000):
            response = world.client.post(f"/in/{source_id}", data=body, headers=headers)
            assert problem(response) == (404, "not-found")
