"""A lock conflict loses nothing on a server that runs with `innodb_rollback_on_timeout=ON`.

With that setting, MariaDB rolls back the whole transaction when a NOWAIT finds a locked row. Code
that catches the error and carries on would commit only the later half of its work.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import pytest
from sqlalchemy.orm import Session

from restante.inbox.events.publication import hash_key
from restante.inbox.publishing.idempotency import RequestKey, replay_or_reserve, store_result
from restante.inbox.publishing.publish import publish_requests, write_events
from restante.inbox.state.append import lock_inboxes
from restante.models.base import metadata
from restante.storage.engine import make_engine
from restante.storage.transaction import Database, RetryTransaction
from tests.databases.races.players import Player
from tests.databases.races.verbs import publishing, scavenging
from tests.support.databases.servers import start
from tests.support.factories import Tenant, make_tenant, pass_time
from tests.support.groups import publish_request, run_group

pytestmark = [
    pytest.mark.slow,
    pytest.mark.servers_only,
    pytest.mark.one_server("mariadb"),
    pytest.mark.innodb_only(reason="tests a setting of InnoDB"),
]
REQUEST_HASH = b"h" * 32


@pytest.fixture(scope="module")
def tenant(backend: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tenant]:
    options = ["--innodb-rollback-on-timeout=ON"]
    server = start(backend, tmp_path_factory.mktemp("rollback"), durable=False, options=options)
    try:
        engine = make_engine(server.create_database("restante"))
        metadata.create_all(engine)
        yield make_tenant(Database(engine))
        engine.dispose()
    finally:
        server.kill()


def test_locked_inbox_does_not_undo_earlier_writes_of_the_transaction(tenant: Tenant) -> None:
    locked, other = tenant.agent(), tenant.agent()
    locked.publish(delay_seconds=5)
    pass_time(tenant.database, 6)
    holder = Player(tenant.database, lambda s: lock_inboxes(s, [locked.id]), holding=True)

    def publish_then_run_timers(session: Session) -> None:
        publishing(other)(session)
        write_events(session)
        scavenging(locked, nowait=True)(session)

    tenant.database.run(publish_then_run_timers)
    holder.roll_back()
    assert len(other.take()) == 1


def test_locked_idempotency_key_does_not_undo_another_request(tenant: Tenant) -> None:
    inbox, database = tenant.agent(), tenant.database

    def request(session: Session) -> object:
        stored = replay_or_reserve(session, tenant.service, "key", REQUEST_HASH)
        if stored is None:
            store_result(session, tenant.service, "key", "stored response")
        return stored

    database.run(request)
    holder = Player(database, request, holding=True)
    repeat = replace(
        publish_request(inbox), key=RequestKey(tenant.service.id, hash_key("key"), b"")
    )
    with pytest.raises(RetryTransaction):  # Nothing is acknowledged, and each request runs alone.
        run_group(inbox, publish_requests, publish_request(inbox), repeat)
    assert inbox.take() == []
    assert database.run(request) == "stored response"
    holder.roll_back()
