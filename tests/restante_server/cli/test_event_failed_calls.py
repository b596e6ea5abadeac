"""`restante event show` lists the calls that failed, and `event resend` can start from them."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import pytest
from sqlalchemy import update

from restante.inbox.events import steps
from restante.models.inbox import EventStep
from tests.blueprints.console.support.payloads import set_redacted_paths
from tests.blueprints.support.events import try_settle
from tests.blueprints.support.failed_calls import PREFIX, RETRY, TIMEOUT, build_error
from tests.blueprints.support.past_jobs import Jobs
from tests.restante_server.cli.runner import ServerCli

FIRST, SECOND, THIRD = (f"{PREFIX}{number}" for number in (1, 2, 3))
ERROR = build_error()


def read_log(cli: ServerCli, event_id: str) -> list[str]:
    log = cli.json("event show", event_id)["step_log"]
    return [entry.get("saved_as") or entry["name"] for entry in log]


def test_each_failed_call_is_listed_once(cli: ServerCli, jobs: Jobs) -> None:
    event_id = jobs.start()
    javascript = {"message": "x" * 5000, "fields": {"name": "TypeError"}}
    jobs.fail(1, ship=[ERROR], mail=[javascript])
    jobs.fail(2, ship=[ERROR | {"next": "mail"}, ERROR, TIMEOUT])
    jobs.fail(3, ship=[RETRY], mail=[])
    jobs.fail(4, ship=[RETRY, ERROR | RETRY])
    shown = cli.json("event show", event_id)
    assert list(shown["steps"]) == [FIRST, SECOND, THIRD, f"{PREFIX}4"]
    assert [(e["kind"], e["name"], e["saved_as"], e.get("error")) for e in shown["step_log"]] == [
        ("failure", "mail", FIRST, "TypeError"),
        ("failure", "ship", FIRST, "StockError"),
        ("failure", "ship", SECOND, "StockError"),
        ("failure", "ship", SECOND, None),
        ("retry", None, THIRD, None),
        ("failure", "ship", f"{PREFIX}4", "StockError"),
    ]
    text = cli.run("event show", event_id).stdout
    assert text.count("failed call ship: StockError: No stock.") == 3
    assert "failed call ship: It timed out or was cancelled." in text
    assert PREFIX not in text
    assert "x" * 500 not in text


@pytest.mark.parametrize(
    "result",
    [
        "text",
        [1],
        {"a": 1, "b": [1, None, []], "": [ERROR], "x" * 101: [ERROR]},
        {"a": [{}, {"message": [], "classes": [[]], "fields": 1}, {"classes": [["m", {}]]}]},
    ],
)
def test_any_json_in_a_record_is_readable(cli: ServerCli, jobs: Jobs, result: Any) -> None:
    event_id = jobs.start()
    jobs.step(FIRST, result=result)
    jobs.step("last")
    jobs.finish()
    assert {e["name"] for e in cli.json("event show", event_id)["step_log"]} <= {None, "a", "last"}
    assert "step last" in cli.run("event show", event_id).stdout
    cli.json("event resend --from-step last", event_id)
    assert jobs.claim()["steps"] == {FIRST: result}


def test_redaction_hides_the_name_and_the_error(cli: ServerCli, jobs: Jobs) -> None:
    event_id = jobs.start()
    jobs.fail(1, ship=[ERROR])
    set_redacted_paths(jobs.world, "/iban")
    for command in ("event show", "event show --json"):
        text = cli.run(command, event_id).stdout
        assert "fail" in text
        assert not any(secret in text for secret in ("ship", "Stock", "stock"))


def test_rows_keep_their_order_in_copies_whatever_the_clock_said(
    cli: ServerCli, jobs: Jobs
) -> None:
    event_id, records = jobs.start(), [f"{PREFIX}{number}" for number in range(8, 13)]
    jobs.step(records[0], "read", *records[1:3])
    jobs.ask_agent("first")
    jobs.step(records[3])
    jobs.ask_agent("second")
    jobs.step(records[4], "last")
    jobs.finish()
    same_time = update(EventStep).values(saved_at=datetime(2026, 1, 1))
    jobs.world.state.database.run(lambda session: session.execute(same_time))
    order = [records[0], "read", *records[1:3], "first", records[3], "second", records[4]]
    assert read_log(cli, event_id) == [*order, "last"]
    copy_id = cli.json("event resend --from-step last", event_id)["event_id"]
    jobs.claim()
    jobs.step(f"{PREFIX}13", "last")
    assert read_log(cli, copy_id) == [*order, f"{PREFIX}13", "last"]


@pytest.mark.parametrize("is_counted_as_step", [False, True])
def test_copy_can_start_from_a_failed_call(
    cli: ServerCli, jobs: Jobs, monkeypatch: pytest.MonkeyPatch, *, is_counted_as_step: bool
) -> None:
    event_id = jobs.start()
    with monkeypatch.context() as patch:
        if is_counted_as_step:  # Earlier releases stored a record like this.
            patch.setattr(steps, "read_record_number", lambda _: 0)
        jobs.step("read")
        jobs.fail(1, ship=[ERROR], mail=[ERROR])
        jobs.ask_agent("help")
        jobs.fail(2, ship=[ERROR, ERROR])
        jobs.step("mail", "refund")
    jobs.finish()
    assert read_log(cli, event_id) == ["read", FIRST, FIRST, "help", SECOND, "mail", "refund"]
    error = cli.error(f"event resend --from-step {FIRST}", event_id)
    assert error.endswith(": 'read', 'ship', 'mail', 'refund'.")
    cli.json("event resend --from-step ship", event_id)
    assert jobs.claim_saved() == (["read"], [])
    jobs.finish()
    assert cli.json("event resend --from-step mail", event_id)["kept_steps"] == ["read"]
    assert jobs.claim_saved() == (["read", FIRST, SECOND], ["help"])
    monkeypatch.setattr(steps, "MAX_STEPS", 2)
    jobs.step("mail")
    assert read_log(cli, jobs.claimed["event_id"])[-3:] == ["help", SECOND, "mail"]
    third = {"name": "refund", "result": 1}
    assert try_settle(jobs.writer, jobs.claimed, "renew", step=third).status_code == 422
