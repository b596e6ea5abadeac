"""Recognize OceanBase, and use its partitions and timeouts."""

from __future__ import annotations

import re
from contextlib import closing
from typing import Any

import pymysql
import pytest
from sqlalchemy import create_engine, insert, make_url, select, text
from sqlalchemy.dialects.mysql.pymysql import MySQLDialect_pymysql
from sqlalchemy.exc import IntegrityError, OperationalError
from sqlalchemy.orm import Session
from sqlalchemy.schema import CreateTable

from restante.errors import OutcomeUnknown, Overloaded
from restante.ids import new_ids
from restante.inbox import publish
from restante.inbox.leasing.settle import Ack
from restante.models import metadata
from restante.models.inbox import InboxEvent
from restante.models.notifications import Notification
from restante.storage.engine import make_engine
from restante.storage.mysql import oceanbase
from restante.storage.mysql.connector import LOCK_WAIT_SECONDS
from restante.storage.transaction import Database
from restante_agent.outbox import database as outbox
from tests.support.databases.per_worker import TestDatabase
from tests.support.databases.plans import statements_of
from tests.support.databases.proxy import build_error, database_proxy
from tests.support.factories import AgentInbox, Tenant


@pytest.mark.parametrize(
    ("version_text", "expected"),
    [
        ("5.7.25-OceanBase seekdb-v1.4.0.0", ("seekdb", (1, 4, 0, 0))),
        ("5.7.25-OceanBase_CE-v4.3.5.1", ("OceanBase", (4, 3, 5, 1))),
        ("5.7.25-OceanBase-v4.0.0.0", ("OceanBase", (4, 0, 0, 0))),
        ("5.7.25-log", None),
        ("8.0.11-TiDB-v8.5.6", None),
    ],
)
def test_release_is_read_from_the_version(version_text: str, expected: object) -> None:
    assert oceanbase.parse_release(version_text) == expected


def test_cluster_generates_notification_ids_in_order() -> None:
    dialect = MySQLDialect_pymysql()
    oceanbase.adapt_dialect(dialect, oceanbase.Release("OceanBase", (4, 3, 5)))
    sql = str(CreateTable(Notification.__table__).compile(dialect=dialect))
    assert "AUTO_INCREMENT_MODE='ORDER'" in sql


def test_partition_columns_are_in_the_primary_keys() -> None:
    for name, column in oceanbase.PARTITION_COLUMNS.items():
        assert column in metadata.tables[name].primary_key.columns


@pytest.mark.all_databases
def test_only_oceanbase_is_taken_for_it(inbox: AgentInbox, backend: str) -> None:
    assert oceanbase.is_oceanbase(inbox.database.engine.dialect) == (backend == "oceanbase")


@pytest.mark.servers_only
def test_timeout_of_a_commit_leaves_the_outcome_unknown(database: TestDatabase) -> None:
    with database_proxy(database.url) as proxy:
        engine = make_engine(proxy.url)
        engine.connect().close()
        proxy.errors[b"COMMIT"] = build_error(4012, "25000")
        with pytest.raises(OutcomeUnknown):
            Database(engine).run(lambda session: session.scalar(select(1)))
        engine.dispose()


def explain(database: TestDatabase, statements: list[str]) -> dict[str, str]:
    """Return the plans of those statements that read a table."""
    url, plans = make_url(database.url), {}
    # A plan can contain binary values.
    driver = pymysql.connect(
        host=url.host, port=url.port or 0, user="root", database=url.database, use_unicode=False
    )
    with closing(driver), driver.cursor() as cursor:
        for sql in statements:
            if sql.startswith(("SELECT", "UPDATE", "DELETE")):
                cursor.execute(f"EXPLAIN BASIC {sql}")
                plans[sql] = "\n".join(row[0].decode(errors="replace") for row in cursor.fetchall())
    return plans


def build_keyed_events(inbox: AgentInbox, name: str) -> list[Any]:
    return [
        inbox.publication(
            ordering_key=f"k{n}", supersedes_key=f"{name}{n}", idempotency_key=f"{name}{n}"
        )
        for n in range(5)
    ]


@pytest.mark.oceanbase_only
@pytest.mark.parametrize("projects", ["p", "pq"])
def test_claim_reads_one_partition_of_each_table(
    inbox: AgentInbox, database: TestDatabase, projects: str
) -> None:
    inbox.run(lambda s: publish(s, inbox.tenant.service, build_keyed_events(inbox, "a")))
    with statements_of(database.engine) as statements:
        assert len(inbox.take(*projects, limit=3, claim_id="c" * 16)) == 3
    plans = "\n".join(explain(database, statements).values())
    partitions = re.findall(r"partitions\((.*?)\)", plans)
    assert len(partitions) > 8
    assert all(re.fullmatch(r"p\d+", each) for each in partitions), partitions


@pytest.mark.oceanbase_only
def test_batches_look_up_their_keys_without_a_scan(
    inbox: AgentInbox, database: TestDatabase
) -> None:
    application = create_engine(database.url)
    with statements_of(application) as joined, Session(application) as session, session.begin():
        publish(session, inbox.tenant.service, build_keyed_events(inbox, "a"))
    application.dispose()
    with statements_of(database.engine) as own:
        inbox.run(lambda s: publish(s, inbox.tenant.service, build_keyed_events(inbox, "b")))
        inbox.settle(*(Ack(event.id, event.generation) for event in inbox.take(limit=5)))
    for statements in (joined, own):
        plans = explain(database, [sql for sql in statements if "listed" in sql])
        assert len(plans) >= 3
        for plan in plans.values():
            assert not re.search(r"FULL SCAN|TOP-N SORT|SCAN *\|restante_agent_inbox", plan), plan


@pytest.mark.oceanbase_only
def test_inboxes_spread_over_the_partitions(tenant: Tenant, database: TestDatabase) -> None:
    for _ in range(32):
        tenant.agent().publish()
    with database.engine.connect() as connection:
        counts = [
            connection.scalar(text(f"SELECT COUNT(*) FROM restante_agent_inbox PARTITION (p{n})"))
            for n in range(oceanbase.PARTITIONS)
        ]
    assert sum(counts) == 32
    assert max(counts) < 16


@pytest.mark.oceanbase_only
def test_event_id_is_unique_across_partitions(inbox: AgentInbox) -> None:
    inbox.publish()
    with inbox.database.engine.connect() as connection:
        row = connection.execute(select(InboxEvent.__table__)).one()._asdict()
        for recipient_id in new_ids(oceanbase.PARTITIONS):
            with pytest.raises(IntegrityError, match="uq_restante_agent_inbox_event_id"):
                connection.execute(insert(InboxEvent), row | {"recipient_id": recipient_id})


@pytest.mark.oceanbase_only
def test_slow_statement_is_a_temporary_refusal(database: TestDatabase) -> None:
    slow = text("SELECT /*+ QUERY_TIMEOUT(1000) */ SLEEP(5)")
    with pytest.raises(Overloaded):
        database.run(lambda session: session.scalar(slow))


@pytest.mark.oceanbase_only
def test_connection_has_restantes_timeouts_and_no_pipelining(database: TestDatabase) -> None:
    with database.engine.connect() as connection:
        assert connection.scalar(text("SELECT @@ob_query_timeout")) == 27_000_000
        assert not connection.connection.pipelining


@pytest.mark.oceanbase_only
def test_check_for_pending_inserts_leaves_nothing_behind(database: TestDatabase) -> None:
    row = {"notification_id": 2, "recipient_id": bytes(16), "project_id": bytes(16)}
    with database.engine.connect() as writer, Session(database.engine) as session:
        oceanbase.check_no_pending_insert(session, Notification, [{"notification_id": 2}])
        writer.execute(insert(Notification), row)
        with pytest.raises(OperationalError, match="1205"):
            oceanbase.check_no_pending_insert(
                session, Notification, [{"notification_id": 1}, {"notification_id": 2}]
            )
        assert session.scalar(text("SELECT @@ob_trx_lock_timeout")) == LOCK_WAIT_SECONDS * 10**6
        assert not session.scalars(select(Notification.notification_id)).all()


@pytest.mark.oceanbase_only
def test_outbox_is_refused_with_a_remedy(empty_database_url: str) -> None:
    with (
        outbox.Database(empty_database_url) as application,
        pytest.raises(outbox.DatabaseMisconfigured, match="does not support OceanBase"),
    ):
        application.create_tables()
