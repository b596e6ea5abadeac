"""The console shows a service's requests and refusals, and what its outbox relay reports."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import httpx2
import pytest

from restante.reporting.alerts import outboxes
from restante_agent import Client
from restante_agent.outbox import enqueue, poison, reporter
from restante_agent.outbox.database import Database
from restante_agent.outbox.relay import Relay
from restante_server.jobs.passes import save_presence
from tests.blueprints.console.support.browser import actions, signed_in, visit
from tests.blueprints.console.support.pages import list_alerts
from tests.support.jobs import make_job
from tests.support.world import Caller, World, verbs

POISONED = "shop could not publish 1 outbox row"
STOPPED = "The outbox relay of shop has stopped"
ORDER = {"project": "main", "recipients": ["courier"], "type": "order.placed", "payload": {}}


@pytest.fixture
def shop(world: World) -> Caller:
    return world.service("acme", "shop", verbs("main", "publish"))


@pytest.fixture
def outbox(tmp_path: Path) -> Iterator[Database]:
    with Database(f"sqlite:///{tmp_path}/shop.db") as database:
        database.create_tables()
        yield database


@pytest.fixture
def http(world: World) -> httpx2.Client:
    return httpx2.Client(transport=httpx2.WSGITransport(world.app))


@pytest.fixture
def relay(
    world: World, shop: Caller, outbox: Database, http: httpx2.Client, tmp_path: Path
) -> Iterator[Relay]:
    url = world.state.settings.public_url
    with Client(
        url, client_id=shop.id, client_secret=shop.secret, http_client=http, state_dir=tmp_path
    ) as client:
        yield Relay(client, outbox, poll_seconds=3600, retention_seconds=3600)


def add_row(outbox: Database, key: str, publication: Any = ORDER) -> None:
    with outbox.transaction() as connection:
        enqueue(connection, publication, key)


def report(caller: Caller, **fields: Any) -> None:
    response = caller.post("outbox-reports", {"outbox": "db", "unsent": 0, "poison": 0, **fields})
    assert response.status_code == 200, response.text


def read_page(world: World, service: Caller) -> str:
    save_presence(make_job("cleanup", world.state.database), world.state.presence)
    return visit(world, f"/services/{service.id}").page.text


def test_order_for_an_unknown_recipient_needs_attention_until_it_is_replayed(
    world: World, shop: Caller, alice: Caller, outbox: Database, relay: Relay
) -> None:
    add_row(outbox, "<b>order-1")
    add_row(outbox, "order-2", {**ORDER, "recipients": [alice.id]})
    relay.run(until_empty=True)

    assert list_alerts(world) == [POISONED]
    poison_rows, last_refusal = read_page(world, shop).split("Last refused publish")
    for text in (poison_rows, last_refusal):
        assert "<b>order-1" in text
        assert "courier" in text

    world.agent("acme", "courier", verbs("main", "read", "claim"))
    list(poison.replay(outbox))
    relay.run(until_empty=True)
    world.pass_time(120)
    assert list_alerts(world) == []


def test_rows_that_never_reach_the_server_are_listed_until_they_are_dismissed(
    world: World, shop: Caller, outbox: Database, relay: Relay
) -> None:
    keys = [f"order-{number:02}" for number in range(12)]
    for key in keys:
        add_row(outbox, key, "{not JSON")
    relay.run(until_empty=True)

    assert list_alerts(world) == ["shop could not publish 12 outbox rows"]
    page = read_page(world, shop)
    assert [key for key in keys if key in page] == keys[2:]

    poison.dismiss(outbox, keys)
    relay.run(until_empty=True)
    assert list_alerts(world) == []


def test_idle_relay_is_running_until_its_reports_end(
    world: World, shop: Caller, relay: Relay, http: httpx2.Client
) -> None:
    http.event_hooks["response"].append(lambda _: relay.stop())
    relay.run()
    assert "Relay running" in read_page(world, shop)
    assert list_alerts(world) == []

    world.pass_time(61)
    report(shop, outbox="another", keeps_running=True)
    assert "Relay stopped" in read_page(world, shop)
    assert list_alerts(world) == [STOPPED]


def test_new_poison_row_is_reported_before_the_next_report_is_due(
    outbox: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reporter, "REPORT_EVERY_SECONDS", 3600)
    client = Mock()
    sender = reporter.Reporter(client, outbox)
    for poisoned, reports in ((0, 1), (0, 1), (1, 2), (1, 2)):
        sender.report_if_due(poisoned=poisoned, keeps_running=True)
        assert client.with_options().perform.call_count == reports


def test_only_a_relay_that_keeps_running_ends_the_alert(world: World, shop: Caller) -> None:
    report(shop, keeps_running=True)
    world.pass_time(61)
    report(shop)
    assert list_alerts(world) == [STOPPED]
    report(shop, keeps_running=True)
    assert list_alerts(world) == []


def test_relay_publishes_although_its_reports_fail(
    alice: Caller,
    outbox: Database,
    relay: Relay,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setattr(reporter, "REPORTS_PATH", "/api/v1/unknown")
    add_row(outbox, "order-1", {**ORDER, "recipients": [alice.id]})
    relay.run(until_empty=True)
    assert relay.totals["sent"] == 1
    assert len({record for record in caplog.records if "Could not report" in record.msg}) == 1


@pytest.mark.parametrize("kind", ["service", "agent"])
def test_operator_sees_and_dismisses_only_the_own_tenants_alerts(world: World, kind: str) -> None:
    world.tenant("globex", "main")
    create, scopes = getattr(world, kind), verbs("main", "publish")
    own, foreign = create("acme", "shop", scopes), create("globex", "other", scopes)
    for caller in (own, foreign):
        report(caller, poison=1, keeps_running=True)
    world.pass_time(61)
    assert list_alerts(world) == [POISONED, STOPPED]

    browser = signed_in(world)
    browser.get("/overview")
    browser.submit(f"/services/{own.id}/outbox/dismiss")
    form = {"csrf": browser.token(), "outbox": "db"}
    assert browser.post(f"/services/{foreign.id}/outbox/dismiss", form).status_code == 404
    assert list_alerts(world) == []
    assert [action for action, _ in actions(world)].count("outbox.dismiss") == 1


def test_report_beyond_the_limit_replaces_the_oldest(
    world: World, shop: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(outboxes, "MAX_OUTBOXES", 2)
    names = ["db/first", "db/second", "db/third"]
    for name in names:
        report(shop, outbox=name)
        world.pass_time(1)
    page = read_page(world, shop)
    assert [name for name in names if name in page] == names[1:]


def test_direct_refusal_is_shown_without_an_alert_but_a_probe_is_not(
    world: World, shop: Caller, alice: Caller
) -> None:
    assert "No requests yet" in read_page(world, shop)
    shop.publish(alice)
    probe = b'{"payload":{},"outbox_probe":true}'
    assert (
        shop.call("POST", "events", data=probe, content_type="application/json").status_code == 422
    )
    page = read_page(world, shop)
    assert "Last request" in page
    assert "Last refused publish" not in page

    shop.post("events", {**ORDER, "priority": "soon"}, headers={"Idempotency-Key": "order-7"})
    page = read_page(world, shop)
    assert "/priority" in page
    assert "order-7" in page
    assert list_alerts(world) == []


def test_one_clients_reports_do_not_hide_those_of_another(
    world: World, shop: Caller, alice: Caller
) -> None:
    report(shop, poison=1)
    for number in range(outboxes.MAX_OUTBOXES):
        report(alice, outbox=str(number), poison=1)
    assert POISONED in visit(world, "/overview").page.text
