"""`restante event list` and `restante event show` read events without a browser."""

from __future__ import annotations

import pytest

from restante.reporting.search import event_rows
from restante.storage import search_steps
from tests.blueprints.console.support.payloads import IBAN, set_redacted_paths
from tests.blueprints.support.erasure import change_project, erase
from tests.blueprints.support.events import settle
from tests.blueprints.support.past_jobs import Jobs
from tests.restante_server.cli.runner import ServerCli

HOSTILE = "\x1b[2J\x9b\u202e\n"


def test_list_has_titles_and_costs_and_needs_no_audit(cli: ServerCli, jobs: Jobs) -> None:
    event_id = jobs.play(title="Ticket 7", ordering_key="k")
    (row,) = cli.json("event list --recipient writer --since 7d --status completed")["events"]
    expected = {"event_id": event_id, "title": "Ticket 7", "ordering_key": "k", "cost_usd": 0.25}
    assert row.items() >= (expected | {"recipient": "writer", "sender": "researcher"}).items()
    assert row["finished_at"] > row["created_at"]
    assert "result" not in row
    header, line = cli.run("event list --ordering-key k").stdout.splitlines()
    assert line[header.index("title") :] == "Ticket 7"
    empty = cli.run("event list --until 1d")
    assert (empty.stdout, "--status scheduled" in empty.stderr) == ("No events.\n", True)
    assert cli.error("event list --since yesterday").startswith("Error: --since: ")
    assert cli.error("event list --all --sender nobody").startswith("Error: --sender: ")
    assert cli.list_audited() == []


def test_list_goes_through_pages_and_search_steps(
    cli: ServerCli, jobs: Jobs, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_rows, "PAGE_SIZE", 2)
    monkeypatch.setattr(search_steps, "SCAN_LIMIT", 3)
    types = "aabbbbbbbbaaabbbb"
    ids = [jobs.researcher.publish(jobs.writer, type=name)[0]["event_id"] for name in types]
    wanted = [event_id for event_id, name in zip(ids, types, strict=True) if name == "a"][::-1]
    first = cli.json("event list --type a --limit 3")
    rest = cli.json("event list --type a --page-token", first["next_page_token"])
    assert [row["event_id"] for row in first["events"] + rest["events"]] == wanted
    assert (len(first["events"]), rest["next_page_token"]) == (3, None)
    assert [row["event_id"] for row in cli.json("event list --type a --all")["events"]] == wanted
    assert cli.run("event list --type a --all").stdout == cli.run("event list --type a").stdout
    assert cli.json("event list --type c --all")["events"] == []


def test_show_has_the_whole_job_and_is_audited(cli: ServerCli, jobs: Jobs) -> None:
    event_id = jobs.play("edit")
    shown = cli.json("event show", event_id)
    assert (shown["payload"], shown["result"]) == ({"n": 1}, {"sent": True})
    assert (shown["steps"]["draft"], shown["run"]["input_tokens"]) == ("draft!", 7)
    assert shown["answers"]["review"]["result"] == {"decision": "edit", "value": "Version 5"}
    order = ["read", "facts", "outline", "draft", "review", "send", "log"]
    assert [entry["name"] for entry in shown["step_log"]] == order
    assert (shown["attempts"], shown["incomplete"]) == (1, None)
    assert cli.list_audited() == ["payload.read"]
    text = cli.run("event show", event_id).stdout
    for part in ('"draft!"', "Version 5", "ops@example.com", "cost_usd", '{"n":1}'):
        assert part in text.replace('": ', '":')


def test_show_prints_text_as_text_and_one_short_line_for_a_step(cli: ServerCli, jobs: Jobs) -> None:
    event_id = jobs.start(payload={"text": HOSTILE, "n": 10**30})
    jobs.step(HOSTILE, result=HOSTILE + "x" * 100_000, run={"step": "\u202e"})
    error = {"code": "boom", "message": HOSTILE, "trace": f"Traceback{HOSTILE}KeyError"}
    settle(jobs.writer, jobs.claimed, "release", error=error)
    for options in ("", "--json"):
        text = cli.run(f"event show {options}", event_id).stdout
        assert text.replace("\n", "").isprintable()
        assert (len(text) < 3000) == (not options)
        assert "KeyError" in text
    shown = cli.json("event show", event_id)
    assert (shown["payload"], list(shown["steps"])) == ({"text": HOSTILE, "n": 10**30}, [HOSTILE])
    assert [entry["reason"] for entry in shown["timeline"]] == ["boom"]


def test_show_ignores_the_space_around_a_pasted_id(cli: ServerCli, jobs: Jobs) -> None:
    event_id = jobs.play()
    assert cli.json("event show", f" {event_id}\r")["event_id"] == event_id


def test_redacted_data_is_shown_only_on_request(cli: ServerCli, jobs: Jobs) -> None:
    event_id = jobs.play(payload={"iban": IBAN}, title=IBAN)
    set_redacted_paths(jobs.world, "/iban")
    for words in (f"show {event_id}", f"show {event_id} --json", "list", "list --json"):
        text = cli.run(f"event {words}").stdout
        assert not [part for part in (IBAN, "draft", "facts", "Reading", "sent") if part in text]
        assert IBAN in cli.run(f"event {words} --unredacted").stdout
    assert "--unredacted" in cli.json("event show", event_id)["incomplete"]


def test_show_says_why_the_payload_is_gone(cli: ServerCli, jobs: Jobs) -> None:
    erased, expired = jobs.play(), jobs.play()
    erase(jobs.admin, {"event_id": erased})
    assert "was erased" in cli.run("event show", erased).stdout
    jobs.expire_payloads()
    shown = cli.json("event show", expired)
    assert (shown["payload"], shown["steps"], len(shown["step_log"])) == (None, {}, 5)
    assert "3,600 seconds" in shown["incomplete"]
    change_project(jobs.admin, keep_payload_seconds=0)
    remedy = "restante project update main --keep-payload-seconds 604800"
    assert remedy in cli.run("event show", expired).stdout


def test_other_tenants_events_are_unknown(cli: ServerCli, jobs: Jobs) -> None:
    event_id = jobs.play()
    cli.world.tenant("rival", "main")
    assert cli.json("event list --tenant rival")["events"] == []
    for verb in ("show", "resend"):
        assert "No event in this tenant" in cli.error(f"event {verb} --tenant rival", event_id)
