"""Test that an application's rows and events commit atomically, however it commits."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from flask_sqlalchemy.record_queries import get_recorded_queries
from sqlalchemy import Engine, create_engine, create_mock_engine, event, func, select, text
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    Session,
    mapped_column,
    scoped_session,
    sessionmaker,
)

from restante.errors import InboxFull, UnsupportedSession
from restante.inbox import producer_of, publish
from tests.support.factories import AgentInbox

pytestmark = pytest.mark.all_databases

JOIN_MODES = ["conditional_savepoint", "rollback_only", "control_fully", "create_savepoint"]


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "application_order"
    id: Mapped[int] = mapped_column(primary_key=True)


class ShopApplication:
    """An application with an ordinary engine of its own on Restante's database."""

    def __init__(self, inbox: AgentInbox) -> None:
        self.inbox = inbox
        self.engine = create_engine(inbox.database.engine.url)

    def publish(self, session: Any) -> None:
        publish(session, self.inbox.tenant.service, [self.inbox.publication()])

    def order(self, session: Any) -> None:
        session.add(Order())
        session.flush()
        self.publish(session)

    def stored(self) -> tuple[int, int]:
        """Return the numbers of committed orders and events."""
        with self.engine.begin() as connection:  # also commits whatever was left in the pool
            orders = connection.execute(select(func.count()).select_from(Order)).scalar_one()
        return orders, self.inbox.inbox_row().head


@pytest.fixture
def shop(inbox: AgentInbox) -> Iterator[ShopApplication]:
    shop = ShopApplication(inbox)
    Base.metadata.create_all(shop.engine)
    yield shop
    Base.metadata.drop_all(shop.engine)
    shop.engine.dispose()


def begin_for_real(connection: Any) -> None:
    """Send the BEGIN that sqlite3 omits before a savepoint."""
    if connection.dialect.name == "sqlite":
        connection.exec_driver_sql("BEGIN")


@pytest.mark.parametrize("mode", JOIN_MODES)
@pytest.mark.parametrize("ending", ["nothing", "commit", "close", "rollback"])
def test_session_joined_to_an_outer_transaction(
    shop: ShopApplication, mode: Any, ending: str
) -> None:
    with shop.engine.connect() as connection:
        connection.begin()
        begin_for_real(connection)
        session = Session(bind=connection, join_transaction_mode=mode)
        shop.order(session)
        if ending != "nothing":
            getattr(session, ending)()
        connection.commit()
    undone = ending == "rollback" or (ending == "close" and mode in JOIN_MODES[2:])
    assert shop.stored() == ((0, 0) if undone else (1, 1))


@pytest.mark.parametrize("mode", ["rollback_only", "create_savepoint"])
def test_outer_rollback_discards_the_event(shop: ShopApplication, mode: Any) -> None:
    with shop.engine.connect() as connection:
        connection.begin()
        begin_for_real(connection)
        with Session(bind=connection, join_transaction_mode=mode) as session:
            shop.order(session)
            session.commit()
            shop.order(session)
        connection.rollback()
        connection.begin()
        connection.commit()
    assert shop.stored() == (0, 0)


def test_sessions_that_share_a_connection_commit_together(shop: ShopApplication) -> None:
    with shop.engine.connect() as connection:
        for _ in range(2):
            with connection.begin():
                for _ in range(2):
                    with Session(bind=connection) as session:
                        shop.order(session)
    assert shop.stored() == (4, 4)


COMMITS: dict[str, Callable[[Session], object]] = {
    "connection": lambda s: s.connection().commit(),
    "pooled connection": lambda s: s.connection().connection.commit(),
    "text": lambda s: s.execute(text("/* done */ commit")),
    "driver": lambda s: s.connection().connection.dbapi_connection.commit(),
}


@pytest.mark.parametrize("way", COMMITS)
def test_commit_that_bypasses_the_session_writes_the_event(shop: ShopApplication, way: str) -> None:
    with Session(shop.engine) as session:
        shop.order(session)
        COMMITS[way](session)
    assert shop.stored() == (1, 1)


@pytest.mark.servers_only
def test_implicit_commit_writes_the_event(shop: ShopApplication) -> None:
    with Session(shop.engine) as session:
        shop.order(session)
        session.execute(text("DROP TABLE IF EXISTS no_such_table"))
    assert shop.stored() == (1, 1)


@pytest.mark.parametrize(
    "rollback",
    [lambda s: s.connection().connection.rollback(), lambda s: s.execute(text("ROLLBACK"))],
)
def test_rollback_that_bypasses_the_session_discards_the_event(
    shop: ShopApplication, rollback: Callable[[Session], object]
) -> None:
    with Session(shop.engine) as session:
        shop.order(session)
        rollback(session)
        session.commit()
    assert shop.stored() == (0, 0)


def test_closed_session_does_not_publish_with_its_next_commit(shop: ShopApplication) -> None:
    session = Session(shop.engine)
    shop.order(session)
    session.close()
    with session.begin():
        shop.order(session)
    assert shop.stored() == (1, 1)


def test_event_written_inside_a_savepoint_survives_its_rollback(shop: ShopApplication) -> None:
    with shop.engine.begin() as connection, Session(bind=connection) as session:
        shop.order(session)
        savepoint = connection.begin_nested()
        shop.order(session)
        session.commit()
        savepoint.rollback()
    assert shop.stored() == (1, 1)


def test_rollback_to_a_savepoint_with_a_comment_keeps_an_earlier_event(
    shop: ShopApplication,
) -> None:
    with Session(shop.engine) as session:
        shop.order(session)
        session.execute(text("SAVEPOINT step"))
        shop.order(session)
        session.execute(text("/* undo */ -- the second order\nROLLBACK TO SAVEPOINT step"))
        session.commit()
    assert shop.stored() == (1, 1)


def test_released_savepoint_as_the_first_statement(shop: ShopApplication) -> None:
    with Session(shop.engine) as session, session.begin_nested():
        shop.order(session)
    assert shop.stored() == ((1, 1) if shop.engine.dialect.name == "sqlite" else (0, 0))


def test_failed_flush_in_a_savepoint_keeps_earlier_events(shop: ShopApplication) -> None:
    with Session(shop.engine) as session, session.begin():
        shop.order(session)
        taken = session.scalars(select(Order.id)).one()
        session.expunge_all()
        savepoint = session.begin_nested()
        shop.publish(session)
        session.add(Order(id=taken))
        with pytest.raises(Exception, match=r"UNIQUE|Duplicate"):
            session.flush()
        savepoint.rollback()
    assert shop.stored() == (1, 1)


def test_full_inbox_rolls_the_outer_transaction_back(shop: ShopApplication) -> None:
    shop.inbox.set_limits(max_pending=1)

    def order_twice() -> None:
        with shop.engine.begin() as connection, Session(bind=connection) as session:
            shop.order(session)
            shop.order(session)

    with pytest.raises(InboxFull):
        order_twice()
    assert [shop.stored(), shop.stored()] == [(0, 0), (0, 0)]


@pytest.mark.parametrize(
    "hook", ["before_flush", "after_flush", "after_flush_postexec", "before_commit"]
)
def test_publish_from_a_session_hook(shop: ShopApplication, hook: str) -> None:
    with Session(shop.engine) as session:
        event.listen(session, hook, lambda *_: shop.publish(session))
        session.add(Order())
        session.commit()
    assert shop.stored() == (1, 1)


def test_scoped_session(shop: ShopApplication) -> None:
    session = scoped_session(sessionmaker(shop.engine))
    for ending in (session.commit, session.rollback, session.commit):
        shop.order(session)
        ending()
        session.remove()
    assert shop.stored() == (2, 2)


def test_flask_sqlalchemy_session(shop: ShopApplication) -> None:
    app = Flask(__name__)
    app.config["SQLALCHEMY_DATABASE_URI"] = shop.engine.url
    if shop.engine.dialect.name != "sqlite":
        app.config["SQLALCHEMY_ENGINE_OPTIONS"] = {"isolation_level": "REPEATABLE READ"}
    db = SQLAlchemy(app)
    for commits in (True, False, True):
        with app.app_context():
            shop.order(db.session)
            savepoint = db.session.begin_nested()
            shop.order(db.session)
            savepoint.rollback()
            if commits:
                db.session.commit()
    with app.app_context():
        db.engine.dispose()
    assert shop.stored() == (2, 2)


@pytest.mark.servers_only
@pytest.mark.parametrize("owner", ["session", "connection", "prepared connection"])
def test_two_phase_commit(shop: ShopApplication, owner: str) -> None:
    if owner == "session":
        with Session(shop.engine, twophase=True) as session, session.begin():
            shop.order(session)
    else:
        with shop.engine.connect() as connection:
            transaction = connection.begin_twophase()
            with Session(bind=connection) as session:
                shop.order(session)
            if owner == "prepared connection":
                transaction.prepare()
            transaction.commit()
    assert shop.stored() == (1, 1)


def test_autocommit_is_refused(shop: ShopApplication) -> None:
    engine: Engine = shop.engine.execution_options(isolation_level="AUTOCOMMIT")
    with Session(engine) as session, pytest.raises(UnsupportedSession, match="autocommit"):
        shop.publish(session)
    assert shop.stored() == (0, 0)


def test_unsupported_session_error_names_a_remedy(shop: ShopApplication) -> None:
    postgres: Any = create_mock_engine("postgresql+psycopg2://", print)
    django = type("DatabaseWrapper", (), {"__module__": "django.db"})()
    with shop.engine.connect() as connection:
        for given, expected in (
            (connection, r"Session\(bind=connection\)"),
            (AsyncSession(), "AsyncSession: pass a synchronous Session"),
            (django, r"django\.db\.DatabaseWrapper"),
            (Session(postgres), r"postgresql\+psycopg2"),
            (Session(binds={Order: shop.engine}), "no default bind"),
        ):
            with pytest.raises(UnsupportedSession, match=expected):
                shop.publish(given)
            with pytest.raises(UnsupportedSession, match=expected):
                producer_of(given, "svc_" + "0" * 32)


def test_pending_changes_are_written_before_the_inbox_is_locked(shop: ShopApplication) -> None:
    statements: list[str] = []
    event.listen(shop.engine, "before_cursor_execute", lambda *args: statements.append(args[2]))
    with Session(shop.engine, autoflush=False) as session, session.begin():
        session.add(Order())
        shop.publish(session)
    assert statements[0].startswith("INSERT INTO application_order")


def test_application_that_records_its_queries_publishes(shop: ShopApplication) -> None:
    app = Flask(__name__)
    app.config.update(SQLALCHEMY_DATABASE_URI=shop.engine.url, SQLALCHEMY_RECORD_QUERIES=True)
    db = SQLAlchemy(app)
    with app.app_context():
        shop.order(db.session)
        db.session.commit()
        assert any("INTO restante_agent_inbox" in q.statement for q in get_recorded_queries())
        db.engine.dispose()
    assert shop.stored() == (1, 1)


SENTRY_APPLICATION = """
import json, sys
import sentry_sdk
from sqlalchemy import create_engine
from sqlalchemy.orm import Session
from restante.inbox import message, producer_of, publish

url, service, agent = sys.argv[1:]
sentry_sdk.init("http://key@127.0.0.1:1/1", before_send=lambda event, _: print(json.dumps(event)))
with Session(create_engine(url)) as session, session.begin():
    event = message([agent], project="p", type="order", payload={})
    publish(session, producer_of(session, service), [event])
sentry_sdk.capture_message("published")
"""


def test_application_with_sentry_publishes(shop: ShopApplication) -> None:
    """Sentry listens to all engines of a process, so the application has its own."""
    url = shop.engine.url.render_as_string(hide_password=False)
    clients = shop.inbox.tenant.service.public_id, shop.inbox.agent.public_id
    output = subprocess.check_output([sys.executable, "-c", SENTRY_APPLICATION, url, *clients])
    assert "INTO restante_agent_inbox" in str(json.loads(output)["breadcrumbs"])
    assert shop.stored() == (0, 1)
