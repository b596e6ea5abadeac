"""Compare one post to a room of 1,000 members with inserting the same rows by raw SQL.

The baseline is two INSERT statements and a commit. Restante also loads the members, checks their
grants, locks and updates 1,000 inboxes, stores the post and writes the notifications.
"""

from __future__ import annotations

import gc
import os
import time
from collections.abc import Iterator
from contextlib import closing
from statistics import median

from sqlalchemy import insert

from bench.baselines import sql
from bench.baselines.sql import PROJECT
from bench.harness.clients import build_producer
from bench.harness.scenario import Context, Outcome, Result, Target
from bench.harness.servers import AGENT_SCOPES
from bench.harness.tables import CONTENT, EVENTS, QUEUE
from restante.accounts.projects import create_project, load_projects
from restante.accounts.tenants import create_tenant
from restante.coordination.posts import add_post
from restante.coordination.rooms import MAX_MEMBERS, create_room
from restante.permissions.principal import Principal
from restante.session import Session
from restante.storage.clock import database_now
from restante.storage.engine import make_engine
from restante.storage.ids import new_id
from restante.storage.tables.accounts import granted_scope, principal
from restante.storage.tables.inbox import inbox
from restante.storage.transaction import Database
from restante_server.serving.worker import GC_THRESHOLD
from testkit.servers import Server

MIN_RATIO = 0.5
WARMUP_POSTS = 2
POST = b'"' + b"x" * 298 + b'"'
PAYLOAD_BYTES = len(POST) + 180
ENVELOPE_BYTES = 320


def run(context: Context) -> Outcome:
    posts = context.size(50, short=10)
    return context.run_on_each_server(lambda server: measure(server, posts), check)


def check(result: Result) -> Iterator[Target]:
    name = f"{result['kind']}: a post to 1,000 members vs 1,000 raw rows"
    yield Target(name, result["raw_ms"] / result["post_ms"], MIN_RATIO, at_least=True)


def measure(server: Server, posts: int) -> Result:
    """Alternate between the baseline and the room, and return the median milliseconds per post."""
    with closing(RawRoom(server)) as raw, closing(Room(server)) as room:
        # Configure the garbage collector as a web worker does.
        gc.collect()
        gc.freeze()
        gc.set_threshold(GC_THRESHOLD, 10, 10)
        timings: dict[str, list[float]] = {"raw_ms": [], "post_ms": []}
        for _ in range(WARMUP_POSTS + posts):
            for key, side in (("raw_ms", raw), ("post_ms", room)):
                start = time.perf_counter()
                side.post()
                timings[key].append(1000 * (time.perf_counter() - start))
    return {key: median(values[WARMUP_POSTS:]) for key, values in timings.items()}


class RawRoom:
    """The baseline, which inserts one event per member."""

    def __init__(self, server: Server) -> None:
        self._connection = sql.connect(sql.create_tables(server.create_database("bench_rows")))
        self._members = sorted(new_id().hex() for _ in range(MAX_MEMBERS))
        self._project, self._number = new_id().hex(), 0

    def post(self) -> None:
        number = self._number = self._number + 1
        body, envelope = (os.urandom(size).hex() for size in (PAYLOAD_BYTES, ENVELOPE_BYTES))
        events = ",".join(
            f"(x'{to}',{number},x'{new_id().hex()}',x'{self._project}',1,0,{PAYLOAD_BYTES},5,"
            "UTC_TIMESTAMP(6))"
            for to in self._members
        )
        rows = ",".join(f"(x'{to}',{number},x'{envelope}',NULL,x'{body}')" for to in self._members)
        entries = ",".join(f"(x'{to}',x'{self._project}',1,0,{number})" for to in self._members)
        with self._connection.cursor() as cursor:
            cursor.execute(f"INSERT INTO {QUEUE} VALUES {entries}")
            cursor.execute(
                f"INSERT INTO {EVENTS} (recipient_id, sequence_number, event_id, project_id, state,"
                f" `rank`, payload_bytes, max_attempts, available_at) VALUES {events}"
            )
            cursor.execute(
                f"INSERT INTO {CONTENT} (recipient_id, sequence_number, envelope, options,"
                f" payload) VALUES {rows}"
            )
        self._connection.commit()

    def close(self) -> None:
        self._connection.close()


class Room:
    """A full room, used through the engine in this process."""

    def __init__(self, server: Server) -> None:
        url = sql.create_tables(server.create_database("bench_room"))
        self._database = Database(make_engine(url, slots=2))
        self._author, members = self._database.run(_create_author_and_members)
        self._id = self._database.run(
            lambda s: create_room(s, self._author, project=PROJECT, name="bench", members=members)
        )

    def post(self) -> None:
        self._database.run(lambda s: add_post(s, self._author, self._id, POST, max_bytes=2**18))

    def close(self) -> None:
        self._database.engine.dispose()


def _create_author_and_members(session: Session) -> tuple[Principal, list[bytes]]:
    tenant = create_tenant(session, "bench", require_signatures=False)
    create_project(session, tenant.id, PROJECT)
    members = [new_id() for _ in range(MAX_MEMBERS)]
    common = {"tenant_id": tenant.id, "kind": "agent", "created_at": database_now(session)}
    tables = {
        principal: [common | {"principal_id": m, "name": m.hex()} for m in members],
        granted_scope: [{"principal_id": m, "scope": s} for m in members for s in AGENT_SCOPES],
        inbox: [{"recipient_id": m, "tenant_id": tenant.id, "epoch": new_id()} for m in members],
    }
    for table, rows in tables.items():
        session.execute(insert(table), rows)
    return build_producer(tenant.id, new_id(), load_projects(session, tenant.id)), members
