"""Tests that callback registration and challenges never connect to a forbidden address."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_network
from typing import Any

import pytest
from sqlalchemy import delete

from restante.egress.errors import FailureCause
from restante.egress.policy import OwnHosts, Policy
from restante.models.callbacks import CallbackChallenge
from tests.blueprints.support.callbacks import SECRET, WebhookReceiver, call_out_to
from tests.restante.egress.canned import answer_of
from tests.support.vectors.ssrf import CASES, LITERALS, OTHERS, verdicts
from tests.support.world import Caller, World


class FirstAddressRefuses(WebhookReceiver):
    """A receiver that refuses the connection to its first address."""

    def __call__(self, *given: Any) -> Any:
        self.failing = None if self.addresses else FailureCause.CONNECT
        return super().__call__(*given)


def run_case(world: World, agent: Caller, case: dict[str, Any]) -> tuple[str, list[str]]:
    """Run an SSRF case and return its verdict and the addresses that were dialled."""
    op, answers = case.get("op", "register"), case.get("resolves_to", [["93.184.215.14"]])
    if "dns_error" not in case and "resolves_to" not in case:
        answers = [[]]
    refusing = op == "fetch-once-first-address-refuses"
    receiver = (FirstAddressRefuses if refusing else WebhookReceiver)()
    if any(response.get("status", 200) != 200 for response in case.get("responses", ())):
        receiver.answering = lambda _: answer_of(case)
    own = OwnHosts(networks=tuple(map(ip_network, case.get("own_addresses", ()))))
    # Neither the demo's exception nor a gateway header may change a verdict.
    policy = Policy(own=own, demo_port=8001, sample_port=41_234)
    call_out_to(world, receiver, answers=answers, error=case.get("dns_error"), policy=policy)
    body = {
        "url": case["url"],
        "secret": SECRET,
        "mode": "notify",
        "headers": {"Authorization": "Bearer token"},
    }
    resp = agent.post("A/callbacks", body)
    callback_id = resp.json.get("callback_id")
    rounds = len(answers) - 1 if op.endswith("deliver") else 0
    while resp.status_code == 201 and rounds:
        rounds -= 1
        again = agent.post(f"A/callbacks/{callback_id}/challenge")
        resp = again if again.status_code != 200 else resp
    assert resp.status_code in (201, 422), (case["id"], resp.text)
    if resp.status_code == 422:
        slug = resp.json["type"].rpartition("/")[2]
        assert slug in ("callback-refused", "challenge-failed"), (case["id"], resp.text)
        text = resp.text.replace("the demo allows http://127.0.0.1:8001", "")
        assert not [a for one in answers for a in one if a in text and a not in case["url"]]
    if callback_id is not None:
        assert agent.call("DELETE", f"A/callbacks/{callback_id}").status_code == 200
    world.state.database.run(lambda s: s.execute(delete(CallbackChallenge)))
    return "allow" if resp.status_code == 201 else "reject", receiver.addresses


@pytest.mark.slow
def test_ssrf_cases_connect_only_to_allowed_addresses(world: World, callback_agent: Caller) -> None:
    wrong = []
    world.app.extensions["restante"] = replace(world.state)
    for case in OTHERS:
        named = [] if case["verdict"] == "reject" else ["93.184.215.14"]
        if "resolves_to" not in case and "dns_error" not in case and named:
            case = {**case, "resolves_to": [named], "may_connect": named}  # noqa: PLW2901 - the same case
        verdict, dialled = run_case(world, callback_agent, case)
        if verdict not in verdicts(case) or set(dialled) - set(case.get("may_connect", ())):
            wrong.append((case["id"], case["url"], verdict, dialled, case["reason"]))
    assert not wrong
    assert len(OTHERS) + len(LITERALS) == len(CASES) == 347


def test_public_ip_literals_are_rejected_without_connecting(
    world: World, callback_agent: Caller
) -> None:
    for case in LITERALS:
        assert run_case(world, callback_agent, case) == ("reject", [])
