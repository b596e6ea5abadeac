"""Every kind of session runs statements in the same way."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from sqlalchemy import event, orm, select, update
from sqlalchemy.orm import Session

from restante.models.accounts import Tenant
from restante.storage.application import join_transaction
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import make_tenant

NAME = select(Tenant.name)
READS = {
    "execute": lambda session: session.execute(NAME).scalar_one(),
    "scalar": lambda session: session.scalar(NAME),
    "scalars": lambda session: session.scalars(NAME).one(),
}
Read = Callable[[Session], str]

pytestmark = pytest.mark.parametrize("read", READS.values(), ids=READS)


def test_delivery_and_ordinary_sessions_return_the_same_value(
    database: TestDatabase, read: Read
) -> None:
    make_tenant(database)
    database.run(lambda session: session.execute(update(Tenant).values(name="acme")))

    assert database.run(read) == "acme"
    assert database.run(read, delivery=True) == "acme"


@pytest.mark.servers_only
def test_read_sees_deferred_statements(database: TestDatabase, read: Read) -> None:
    make_tenant(database)
    session = database.new_session(delivery=True)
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
