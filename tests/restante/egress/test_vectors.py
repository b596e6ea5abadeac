"""Run every SSRF test vector, both at registration and on a call."""

from __future__ import annotations

from contextlib import suppress
from ipaddress import ip_network
from typing import Any

import pytest

from restante.egress.errors import BlockReason, CallFailed, EgressRefused
from restante.egress.policy import OwnHosts, Policy
from tests.restante.egress.canned import CannedLine, FakeDialer, FakeResolver, answer_of, canned
from tests.support.vectors.ssrf import CASES, LITERALS, OTHERS, verdicts


def run_case(
    case: dict[str, Any], *, call: bool, demo_port: int | None = None, keep_for: bytes | None = None
) -> tuple[str, list[str]]:
    """The verdict on a case, and the addresses that were dialled."""
    op = case.get("op", "register")
    answers = case.get("resolves_to", [[]])
    names = FakeResolver(answers, error=case.get("dns_error"))
    dial = FakeDialer(answer_of(case), refusing=int(op == "fetch-once-first-address-refuses"))
    own = OwnHosts(networks=tuple(map(ip_network, case.get("own_addresses", ()))))
    egress = canned(
        Policy(own=own, demo_port=demo_port, sample_port=demo_port and 40000),
        names=names,
        dial=dial,
    )
    rounds = len(answers) if op.endswith("deliver") else 1
    verdict = "allow"
    try:
        for number in range(rounds):
            first = number == 0 and not op.startswith(("challenge", "fetch"))
            if first and not (call and rounds == 1):
                egress.check(case["url"])
            elif not egress.send("POST", case["url"], headers={}, body=b"{}", keep_for=keep_for).ok:
                verdict = "reject"
    except (EgressRefused, CallFailed):
        verdict = "reject"
    return verdict, dial.addresses


@pytest.mark.parametrize("call", [False, True], ids=["judged", "called"])
@pytest.mark.parametrize("case", OTHERS, ids=lambda case: case["id"])
def test_ssrf_vector_gets_expected_verdict(case: dict[str, Any], *, call: bool) -> None:
    verdict, dialled = run_case(case, call=call)
    assert verdict in verdicts(case), case["reason"]
    assert set(dialled) <= set(case.get("may_connect", ()))
    if call and verdict == "allow":
        assert dialled


@pytest.mark.parametrize("case", OTHERS, ids=lambda case: case["id"])
def test_kept_connection_reaches_only_allowed_addresses(
    case: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(CannedLine, "is_idle", lambda _: True)
    monkeypatch.setattr(CannedLine, "receive", lambda _: answer_of(case))
    verdict, dialled = run_case(case, call=True, keep_for=b"callback")
    assert set(dialled) <= set(case.get("may_connect", ()))
    # After a change in DNS, a request may still use the connection to the checked address.
    assert verdict in verdicts(case) or (len(case["resolves_to"]) > 1 and len(dialled) == 1)


def test_demo_exception_changes_no_verdict() -> None:
    for case in CASES:
        assert run_case(case, call=True, demo_port=8001) == run_case(case, call=True), case["id"]


@pytest.mark.parametrize("case", LITERALS, ids=lambda case: case["id"])
def test_public_literal_is_refused_but_its_address_is_allowed(
    case: dict[str, Any],
) -> None:
    with pytest.raises(EgressRefused) as refused:
        canned().check(case["url"])
    assert refused.value.reason is BlockReason.LITERAL
    address = case["url"].removeprefix("https://").strip("[]/")
    route = canned(names=FakeResolver([[address]])).check("https://hooks.example.com/")
    assert [str(item) for item in route.addresses] == [address]


def test_all_vectors_are_loaded() -> None:
    assert len(CASES) == 347
    assert 0 < len(LITERALS) < 30


def test_refusals_are_indistinguishable_to_tenants() -> None:
    messages = set()
    for case in CASES:
        with suppress(CallFailed):
            try:
                canned(names=FakeResolver(case.get("resolves_to", [[]]))).check(case["url"])
            except EgressRefused as refused:
                messages.add((refused.detail, str(refused), *refused.members))
    assert messages == {("This URL is not allowed.", "This URL is not allowed.")}
