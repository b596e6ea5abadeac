"""The guarantees hold on a distributed database, whose nodes share no clock and no ID counter.

OceanBase reads the time on the node that runs a statement, and allows clocks to differ by 2 seconds.
"""

from __future__ import annotations

import random
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import pytest
from sqlalchemy import Engine, event, select, update

from restante.errors import RestanteError
from restante.lifecycle import State
from restante.models.auth import RevokedToken
from restante.models.notifications import Notification
from restante.notifications.tailer import Tailer, sweep_inboxes
from restante.operations import epochs
from restante.storage.clock import database_now
from restante.storage.mysql.lost_commits import LostCommitDetector
from restante.storage.transaction import Database
from tests.databases.races.verbs import later
from tests.support.databases.entries import find_wrong_entries
from tests.support.factories import AgentInbox, pass_time
from tests.support.jobs import make_job
from tests.support.world import Caller, World

pytestmark = pytest.mark.servers_only

SKEW_SECONDS = 2


@contextmanager
def skew_each_statement(engine: Engine) -> Iterator[None]:
    """Give each round trip the stopped clock of one of two nodes, also within a transaction."""
    draw, now = random.Random(0), int(time.time())

    def choose_node(_connection: Any, cursor: Any, *_rest: Any) -> None:
        cursor.execute(f"SET timestamp = {now + draw.choice((0, SKEW_SECONDS))}")

    event.listen(engine, "before_cursor_execute", choose_node)
    try:
        yield
    finally:
        event.remove(engine, "before_cursor_execute", choose_node)
        engine.dispose()


def test_events_complete_in_order_while_the_clock_jumps_between_nodes(inbox: AgentInbox) -> None:
    engine, completed = inbox.database.engine, defaultdict(list)
    servers = [inbox.on(Database(engine)) for _ in range(2)]
    for server in servers:
        server.database.detect_lost_commits(LostCommitDetector())
    inbox.run(epochs.begin)
    with skew_each_statement(engine):
        assert len({inbox.run(database_now) for _ in range(10)}) == 2
        published = [servers[n % 2].publish(ordering_key=f"k{n % 3}") for n in range(12)]
        for turn in range(40):
            for taken in servers[turn % 2].take():
                other = servers[1 - turn % 2]
                other.renew(taken)
                if taken.generation == 1:
                    other.fail(taken, delay=1)
                else:
                    other.ack(taken)
                    completed[taken.json["ordering_key"]].append(taken.id)
            for server in servers:
                pass_time(server.database, 1)
    assert completed == {f"k{n}": [each.event_id for each in published[n::3]] for n in range(3)}
    assert not inbox.run(lambda session: find_wrong_entries(session.connection()))


@pytest.mark.usefixtures("stopped_clock")
def test_node_with_a_slow_clock_rejects_a_stale_holder(inbox: AgentInbox) -> None:
    inbox.publish()
    stale = inbox.take_one(lease_seconds=60)
    slow, fast = later(inbox, 59), later(inbox, 59 + SKEW_SECONDS)
    assert not slow.take()
    assert fast.run_due() == 1
    current = later(inbox, 600).take_one()
    for settle in (slow.ack, slow.renew, slow.fail):
        with pytest.raises(RestanteError):
            settle(stale)
    slow.ack(current)
    assert inbox.state(current.id) is State.COMPLETED


@pytest.mark.usefixtures("database", "stopped_clock")
def test_node_with_a_slow_clock_accepts_a_new_token_but_no_revoked_one(
    world: World, alice: Caller
) -> None:
    database = world.state.database
    pass_time(database, -SKEW_SECONDS)
    assert alice.get("A/inbox").status_code == 200
    world.client.post("/oauth/revoke", data={"token": alice.token}, auth=(alice.id, alice.secret))
    expires_at = database.run(lambda s: s.scalars(select(RevokedToken.expires_at)).one())
    pass_time(database, (expires_at - database.run(database_now)).total_seconds() + 0.1)
    make_job("cleanup", database).run_once()
    pass_time(database, -SKEW_SECONDS)
    assert alice.get("A/inbox").status_code == 401


@pytest.mark.parametrize(("behind", "is_tailed"), [(3, True), (1_000_000, False)])
def test_event_is_found_if_its_notification_has_an_earlier_id(
    inbox: AgentInbox, behind: int, *, is_tailed: bool
) -> None:
    """The sweep finds what the tailer misses, such as a late commit after a new leader's jump."""

    def publish_as(notification_id: int) -> bytes:
        published = inbox.publish()
        own = update(Notification).filter_by(head=published.sequence_number)
        inbox.run(lambda session: session.execute(own.values(notification_id=notification_id)))
        return published.event_id

    tailer, highest = Tailer(), 10**12
    publish_as(highest)
    tailer.advance(inbox.run(tailer.read))
    inbox.ack(inbox.take_one())
    event_id = publish_as(highest - behind)
    assert bool(tailer.advance(inbox.run(tailer.read))) == is_tailed
    pair = inbox.id, inbox.row(event_id).project_id
    assert inbox.run(partial(sweep_inboxes, pairs=[pair]))[pair].has_work
    assert inbox.take_one().id == event_id
