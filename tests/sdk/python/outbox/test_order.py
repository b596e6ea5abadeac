"""Order per key with several relays, late commits and full inboxes."""

from __future__ import annotations

from typing import Any

import httpx2
import pytest
from sqlalchemy import event, text

from restante_agent.errors import RestanteError
from restante_agent.outbox import enqueue, relay
from restante_agent.outbox.database import DatabaseUnavailable
from restante_agent.outbox.queues import Queues
from tests.sdk.python.outbox.relaying import (
    InterceptingTransport,
    Outbox,
    Recipient,
    RelayFactory,
    drain,
    is_publish,
)
from tests.sdk.python.real_server import SdkServer
from tests.support.waiting import wait_until


@pytest.fixture
def small_inbox(real_server: SdkServer) -> Recipient:
    """Return an inbox that holds one pending event."""
    return Recipient(real_server, max_pending=1)


def acknowledge_all(inbox: Recipient) -> list[Any]:
    """Empty an inbox, and return the labels of its events."""
    labels = []
    with inbox.account.client() as client:
        while events := client.claim(limit=100).events:
            for claimed in events:
                client.ack(claimed.event_id, claimed.claim_generation)
                labels.append(claimed.payload["label"])
    return labels


def test_open_transaction_neither_blocks_the_relay_nor_loses_its_row(
    outbox: Outbox, recipient: Recipient, make_relay: RelayFactory
) -> None:
    worker = make_relay(outbox, retention_seconds=0)
    # SQLite has one writer at a time, so its ids are in commit order.
    is_concurrent = outbox.engine.name != "sqlite"
    outbox.add(first=recipient.message("first"))
    with outbox.engine.begin() as connection:
        if is_concurrent:
            enqueue(connection, recipient.message("late"), "late")
        outbox.add(early=recipient.message("early"), bad="not json")
        drain(worker)
        assert outbox.list_keys() == []
        if not is_concurrent:
            enqueue(connection, recipient.message("late"), "late")
    drain(worker)

    assert recipient.read_labels() == ["first", "early", "late"]


def test_frozen_relay_blocks_neither_the_application_nor_other_relays(
    outbox: Outbox, recipient: Recipient, network: InterceptingTransport, make_relay: RelayFactory
) -> None:
    def freeze(_: httpx2.Request) -> None:
        outbox.add(c=recipient.message("c", ordering_key="k"))
        assert not other.run_once()
        assert recipient.read_labels() == []
        outbox.expire_leases()
        drain(other)
        assert recipient.read_labels() == ["a", "b", "c"]

    other = make_relay(outbox)
    outbox.add(**{key: recipient.message(key, ordering_key="k") for key in "ab"})
    network.on_next_publish(freeze)

    drain(make_relay(outbox))

    assert len(network.bodies) == 2
    assert recipient.read_labels() == ["a", "b", "c"]


@pytest.mark.slow
def test_database_ends_the_transaction_of_a_frozen_relay(outbox: Outbox) -> None:
    def freeze() -> None:
        with outbox.connect().transaction() as connection:
            connection.execute(text("DELETE FROM restante_outbox"))
            if outbox.engine.name == "sqlite":  # No server can do it. The process has to end.
                connection.connection.driver_connection.close()  # type: ignore[union-attr]
            outbox.expire_leases()  # This waits for the row's lock.

    outbox.add(a="{}")

    with pytest.raises(DatabaseUnavailable):
        freeze()

    assert outbox.list_unsent() == ["a"]


def test_request_that_arrives_after_its_timeout_creates_nothing_twice(
    sqlite_outbox: Outbox,
    recipient: Recipient,
    network: InterceptingTransport,
    make_relay: RelayFactory,
) -> None:
    def delay(request: httpx2.Request) -> None:
        delayed.append(request)
        raise httpx2.ReadTimeout("timed out")

    delayed: list[httpx2.Request] = []
    worker = make_relay(sqlite_outbox)
    sqlite_outbox.add(**{key: recipient.message(key, ordering_key="k") for key in "abc"})
    network.on_next_publish(delay)
    with pytest.raises(RestanteError):
        worker.run_once()
    worker.run_once()
    assert recipient.read_labels() == ["a"]  # After a failure, the relay starts with one row.

    assert b'"existing":true' in network.direct.handle_request(delayed[0]).read()
    sqlite_outbox.add(d=recipient.message("d", ordering_key="k"))
    drain(worker)

    assert recipient.read_labels() == list("abcd")


def test_backlog_is_read_ahead_without_passing_a_failed_batch(
    outbox: Outbox,
    recipient: Recipient,
    network: InterceptingTransport,
    make_relay: RelayFactory,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def fail_third(request: httpx2.Request) -> httpx2.Response | None:
        if not is_publish(request) or len(network.bodies) != 3:
            return None
        wait_until(lambda: outbox.list_unsent()[0] == "k6", "the second batch to be marked")
        assert not make_relay(outbox).run_once()  # The lease has moved on to the third batch.
        return httpx2.Response(503)

    monkeypatch.setattr(relay, "MAX_IDS", 3)
    outbox.add(**{f"k{n}": recipient.message(n, ordering_key="k") for n in range(20)})
    network.hook, worker = fail_third, make_relay(outbox)

    with pytest.raises(RestanteError):
        worker.run_once()
    assert recipient.read_labels() == list(range(6))
    drain(worker)

    assert recipient.read_labels() == list(range(20))
    assert worker.totals["sent"] == 20


def test_two_relays_poison_a_row_once(
    outbox: Outbox, recipient: Recipient, network: InterceptingTransport, make_relay: RelayFactory
) -> None:
    def overtake(_: httpx2.Request) -> None:
        outbox.expire_leases()
        drain(make_relay(outbox))

    outbox.add(a=recipient.message("a", project="nowhere"))
    network.on_next_publish(overtake)

    drain(make_relay(outbox))

    assert len(network.bodies) == 2
    assert outbox.fetch_status().poison == 1


def test_until_empty_waits_for_the_rows_of_another_relay(
    sqlite_outbox: Outbox,
    recipient: Recipient,
    make_relay: RelayFactory,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    sqlite_outbox.add(a=recipient.message("a"))
    dead = Queues(sqlite_outbox.database)
    head = dead.find_head()
    assert head is not None
    assert dead.lease(head.queue, head.id, 3600)
    assert not dead.lease(head.queue, head.id, 3600)
    monkeypatch.setattr(relay.Relay, "_sleep", lambda *_: sqlite_outbox.expire_leases())

    make_relay(sqlite_outbox).run(until_empty=True)

    assert recipient.read_labels() == ["a"]


def test_full_inbox_holds_up_only_its_own_rows_and_their_ordering_keys(
    outbox: Outbox,
    recipient: Recipient,
    small_inbox: Recipient,
    network: InterceptingTransport,
    make_relay: RelayFactory,
    caplog: pytest.LogCaptureFixture,
) -> None:
    outbox.add(
        fits=small_inbox.message("fits"),
        before=recipient.message("before", ordering_key="k"),
        full=small_inbox.message("full", ordering_key="k"),
        follows=recipient.message("follows", ordering_key="k"),
        free=recipient.message("free", ordering_key="other"),
    )
    drain(make_relay(outbox))
    assert "is full. Row 'full' waits" in caplog.text

    # Another relay knows from the table alone which rows must wait.
    network.bodies.clear()
    outbox.add(
        full2=small_inbox.message("full2"),
        follows2=recipient.message("follows2", ordering_key="k"),
        free2=recipient.message("free2"),
    )
    worker = make_relay(outbox)
    drain(worker)
    assert len(network.bodies) == 1
    assert recipient.read_labels() == ["before", "free", "free2"]
    assert outbox.fetch_status()[:3] == (4, 4, 0)

    outbox.expire_leases()
    drain(worker)
    assert len(network.bodies) == 2  # One row has tested the inbox, which is still full.

    for label, unsent in (("fits", ["full2"]), ("full", [])):
        assert acknowledge_all(small_inbox) == [label]
        outbox.expire_leases()
        drain(worker)
        assert outbox.list_unsent() == unsent
    assert recipient.read_labels()[3:] == ["follows", "follows2"]


def test_ordering_key_spans_two_full_inboxes(
    outbox: Outbox,
    real_server: SdkServer,
    recipient: Recipient,
    small_inbox: Recipient,
    make_relay: RelayFactory,
) -> None:
    second = Recipient(real_server, max_pending=1)
    outbox.add(
        fill=small_inbox.message("fill", recipients=[small_inbox.name, second.name]),
        a=small_inbox.message("a", ordering_key="k"),
        b=second.message("b", ordering_key="k"),
        c=recipient.message("c", ordering_key="k"),
    )
    worker = make_relay(outbox)
    drain(worker)

    for inbox, unsent in ((recipient, ["a", "b", "c"]), (small_inbox, ["b", "c"]), (second, [])):
        acknowledge_all(inbox)
        outbox.expire_leases()
        drain(worker)
        drain(worker)  # The side queues take turns.
        assert outbox.list_unsent() == unsent


def test_slow_relay_cannot_move_a_sent_row_to_a_side_queue(
    outbox: Outbox, small_inbox: Recipient, network: InterceptingTransport, make_relay: RelayFactory
) -> None:
    def overtake(request: httpx2.Request) -> httpx2.Response:
        refusal = network.direct.handle_request(request)
        refusal.read()
        acknowledge_all(small_inbox)
        outbox.expire_leases()
        drain(make_relay(outbox))
        return refusal

    outbox.add(fill=small_inbox.message("fill"))
    drain(make_relay(outbox))
    outbox.add(a=small_inbox.message("a"))
    network.on_next_publish(overtake)

    drain(make_relay(outbox))

    assert outbox.fetch_status().unsent == 0


@pytest.mark.slow
def test_relay_does_not_read_sent_rows(
    outbox: Outbox, recipient: Recipient, small_inbox: Recipient, make_relay: RelayFactory
) -> None:
    digits = " UNION ALL ".join(f"SELECT {n} AS n" for n in range(10))
    tables = ", ".join(f"({digits}) AS {name}" for name in "abcd")
    outbox.execute(
        "INSERT INTO restante_outbox (idempotency_key, publication) "
        f"SELECT a.n + 10 * b.n + 100 * c.n + 1000 * d.n, '{{}}' FROM {tables}"
    )
    if outbox.engine.name == "postgresql":
        outbox.execute("ANALYZE restante_outbox")  # The statistics now say that no row is sent.
    outbox.execute("UPDATE restante_outbox SET queue = NULL, sent_at = created_at")
    outbox.add(
        a=small_inbox.message("a"), b=small_inbox.message("b", ordering_key="k"), bad="not json"
    )
    worker, statements = make_relay(outbox), []

    @event.listens_for(worker._database._engine, "before_cursor_execute")
    def record(_: Any, __: Any, statement: str, parameters: Any, *___: Any) -> None:
        if "restante_outbox " in statement and statement.startswith(("SELECT", "UPDATE", "DELETE")):
            statements.append((statement, parameters))

    drain(worker)
    outbox.add(c=recipient.message("c", ordering_key="k"))
    drain(worker)

    assert any("MIN(id)" in statement for statement, _ in statements)
    with outbox.engine.connect() as connection:
        for statement, parameters in statements:
            if outbox.engine.name == "mysql":
                plan = connection.exec_driver_sql(
                    f"EXPLAIN FORMAT=TRADITIONAL {statement}", parameters
                ).all()
                steps = [step for step in plan if step.table == "restante_outbox"]
                assert all(step.type not in ("ALL", "index") for step in steps), statement
            else:
                explain = "EXPLAIN QUERY PLAN" if outbox.engine.name == "sqlite" else "EXPLAIN"
                lines = connection.exec_driver_sql(f"{explain} {statement}", parameters).all()
                assert "SCAN restante_outbox" not in str(lines), statement
                assert "Seq Scan" not in str(lines), statement
