"""Test that a refusal names its cause, and that repeating a corrected registration is enough."""

from __future__ import annotations

import pytest

from restante.egress.errors import FailureCause
from restante.egress.policy import Policy, parse_allowlist, parse_own_hosts
from tests.blueprints.console.support.callbacks import CallbackSetup
from tests.blueprints.support.callbacks import URL, call_out_to, http, register, registered, right
from tests.support.world import Caller, verbs

DEMO = Policy(demo_port=8001)
DEMO_URL = "http://127.0.0.1:8001/hook"


def list_ids(agent: Caller) -> list[str]:
    return [item["callback_id"] for item in agent.get("A/callbacks").json["callbacks"]]


@pytest.mark.all_databases
def test_registration_replaces_only_the_agents_own_that_never_passed(
    webhook: CallbackSetup,
) -> None:
    other = webhook.world.agent("acme", "other", verbs("main", "callback"))
    pending, moved = registered(webhook.agent, url=f"{URL}/1"), webhook.approve_new()
    webhook.fail_all_with(404)
    webhook.agent.call("PATCH", f"A/callbacks/{moved}", json={"url": f"{URL}/new"})
    others = register(other).json["callback_id"]
    mistyped = register(webhook.agent, url=f"{URL}/typo").json["callback_id"]
    assert register(webhook.agent, {"Host": "a"}).status_code == 422
    assert list_ids(webhook.agent) == [pending, moved, mistyped]
    webhook.outside.receiver.answering = right()
    corrected = registered(webhook.agent)
    assert list_ids(webhook.agent) == [pending, moved, corrected]
    assert list_ids(other) == [others]


@pytest.mark.parametrize(
    ("allowed", "is_shown"), [("hooks.example.com:443", True), ("93.0.0.0/8", False), ("", False)]
)
def test_real_failure_is_shown_only_for_a_host_that_is_allowed_by_name(
    webhook: CallbackSetup, allowed: str, *, is_shown: bool
) -> None:
    receiver = call_out_to(
        webhook.world, policy=Policy(allowlist=parse_allowlist(allowed))
    ).receiver
    receiver.answering = lambda _: http(b"", status=404)
    for receiver.failing, text in (
        (None, "HTTP 404"),
        (FailureCause.CONNECT, "Start the receiver"),
    ):
        refusal = register(webhook.agent).json
        assert (text in refusal["detail"]) is is_shown
        assert (text in webhook.page(refusal["callback_id"])) is is_shown


def test_refused_url_names_the_rule_and_the_next_step(webhook: CallbackSetup) -> None:
    for url, rule, step in (
        ("https://user:hunter2@hooks.example.com/", "username or password", "Authorization"),
        ("https://hooks.example.com:9000/", "port 9000", "restante egress check"),
        ("https://localhost/", "not a fully qualified", "restante egress check"),
        (DEMO_URL, "must use https", "restante egress check"),
    ):
        detail = register(webhook.agent, url=url).json["detail"]
        assert (rule in detail, step in detail, "hunter2" in detail) == (True, True, False), detail
    call_out_to(webhook.world, policy=DEMO)
    assert (
        "allows http://127.0.0.1:8001" in register(webhook.agent, url="http://localhost:5000").text
    )


def test_refusal_does_not_reveal_the_servers_networks(webhook: CallbackSetup) -> None:
    details = set()
    for policy in (
        Policy(),
        Policy(allowlist=parse_allowlist("10.1.0.0/16")),
        Policy(own=parse_own_hosts("https://inbox.example.com", "10.1.0.0/16")),
    ):
        call_out_to(webhook.world, policy=policy)
        details.add(register(webhook.agent, url="https://10.1.2.3/").json["detail"])
    assert len(details) == 1


def test_mistakes_on_the_demo_do_not_reach_the_hosts_limit(webhook: CallbackSetup) -> None:
    receiver = call_out_to(webhook.world, policy=DEMO).receiver
    receiver.failing = FailureCause.CONNECT
    assert {register(webhook.agent, url=DEMO_URL).status_code for _ in range(11)} == {422}


def test_page_shows_only_the_latest_challenge(webhook: CallbackSetup) -> None:
    callback_id = webhook.approve_new()
    webhook.fail_all_with(500)
    webhook.does(callback_id, "challenge")
    page = webhook.page(callback_id)
    assert ("other than 200" in page, "Valid HMAC" in page) == (True, False)
    assert "Challenge passed" not in webhook.admin.page.one("ol", id="steps").text
    webhook.outside.receiver.answering = right()
    webhook.does(callback_id, "challenge")
    webhook.page(callback_id)
    history = webhook.admin.page.one("section", id="history").text
    page = webhook.admin.page.text.replace(history, "")  # The history keeps the earlier failure.
    assert ("other than 200" in page, "Valid HMAC" in page) == (False, True)


def test_empty_tab_shows_the_command_and_a_missing_scope(webhook: CallbackSetup) -> None:
    for agent in (webhook.agent, webhook.producer):
        webhook.admin.get(f"/inboxes/{agent.id}/callbacks")
        text = webhook.admin.page.text
        assert "callback register https://hooks.example.com/hook" in text
        assert "--project" not in text
        assert ("Grant the agent" in text) is (agent is webhook.producer)
