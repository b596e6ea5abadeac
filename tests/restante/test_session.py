"""Every kind of session runs statements in the same way."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import pytest
from sqlalchemy import event, orm, select

from restante.session import Session
from restante.storage.application import join_transaction
from restante.storage.tables.accounts import tenant
from testkit.factories import make_tenant
from tests.support.databases import TestDatabase

NAME = select(tenant.c.name)
READS = {
    "execute": lambda session: session.execute(NAME).scalar_one(),
    "scalar": lambda session: session.scalar(NAME),
    "scalars": lambda session: session.scalars(NAME).one(),
}
Read = Callable[[Session], str]

pytestmark = pytest.mark.parametrize("read", READS.values(), ids=READS)


def test_fast_and_orm_sessions_return_the_same_value(database: TestDatabase, read: Read) -> None:
    make_tenant(database)
    database.run(lambda session: session.execute(tenant.update().values(name="acme")))

    assert database.run(read) == "acme"
    assert database.run(read, open_session=partial(orm.Session, database.engine)) == "acme"


@pytest.mark.servers_only
def test_read_sees_deferred_statements(database: TestDatabase, read: Read) -> None:
    make_tenant(database)
    session = database.new_session()
    try:
        session.defer("UPDATE restante_tenant SET name = 'deferred'")
        assert read(session) == "deferred"
    finally:
        session.close()


def test_read_triggers_no_orm_hook_of_the_application(database: TestDatabase, read: Read) -> None:
    make_tenant(database)
    hook_calls: list[orm.ORMExecuteState] = []
    with orm.Session(database.engine) as application:
        event.listen(application, "do_orm_execute", hook_calls.append)
        assert read(join_transaction(application))

    assert not hook_calls
