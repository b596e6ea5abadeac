"""Restart a server with many open streams and check that the agents reconnect gradually.

Run `python -m tests.simulations.chaos.herd mariadb --agents 10000`. It exits with 1 after a server
error, if a stream does not reconnect, or if too many reconnect at once.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import random
import re
import sys
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

from sqlalchemy import insert, select
from sqlalchemy.orm import Session

from restante.accounts.agents import create_agent
from restante.accounts.enrollment import AuthenticatedClient
from restante.auth.server_keys import TokenKeys
from restante.ids import Prefix, encode_id, new_ids
from restante.models.accounts import Client, GrantedScope, PrincipalKind
from restante.models.auth import Credential
from restante.models.inbox import Inbox
from restante.permissions.scopes import parse_scope
from restante.storage.transaction import Database
from tests.end_to_end.acceptance.seeds import drawn_seed, say
from tests.simulations.run_folder import run_folder
from tests.support.databases.servers import start
from tests.support.factories import enroll_tenant
from tests.support.processes import raise_open_file_limit
from tests.support.programs.unavailable import Unavailable
from tests.support.serving import SECRET_KEY, LiveServer, RestanteCommand, UnforkedServer

HOST = "127.0.0.1"
OPENING = 200
"""The maximum number of simultaneous connection attempts."""
BACK_SECONDS = 300.0
SCOPES = ("agent:main:claim", "agent:main:read")


@dataclass
class Subscriber:
    """A subscriber. `told_ms` is the reconnect delay that the server sent."""

    target: str
    token: str
    readies: int = 0
    told_ms: int = 0
    back_at: float = 0.0


@dataclass
class Herd:
    """All subscribers. `statuses` counts responses, with 0 for a failed connection."""

    port: int
    agents: list[Subscriber]
    draw: random.Random
    statuses: Counter[int] = field(default_factory=Counter)
    goodbyes: Counter[str] = field(default_factory=Counter)
    door: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(OPENING))

    async def listen(self, agent: Subscriber) -> None:
        """For ever: subscribe, hear, and come back after the pause that one is told."""
        pause = 0.0
        while True:
            await asyncio.sleep(pause)
            pause = await self._once(agent)

    async def _once(self, agent: Subscriber) -> float:
        writer = None
        try:
            async with self.door:
                reader, writer = await asyncio.open_connection(HOST, self.port)
                writer.write(
                    f"GET {agent.target} HTTP/1.1\r\nHost: {HOST}:{self.port}\r\n"
                    f"Authorization: Bearer {agent.token}\r\nAccept: text/event-stream\r\n\r\n".encode()
                )
                head = (await reader.readuntil(b"\r\n\r\n")).decode()
                status = int(head.split()[1])
                self.statuses[status] += 1
                if status != 200:
                    after = re.search(r"(?i)^retry-after: (\d+)", head, re.MULTILINE)
                    return float(after[1]) + self.draw.random() if after else self._pause()
                await reader.readuntil(b"event: ready")
            agent.readies += 1
            agent.back_at = time.monotonic()
            said = await reader.readuntil(b"event: reconnect")
            self.goodbyes["reconnect"] += bool(said)
            delays = json.loads(re.search(rb"\{.*\}", await reader.readuntil(b"\n\n"))[0])  # type: ignore[index]  # the frame has one
            agent.told_ms = delays["retry_after_ms"]
            return agent.told_ms / 1000
        except (OSError, asyncio.IncompleteReadError):
            self.statuses[0] += 1
            return self._pause()
        finally:
            if writer is not None:
                writer.close()

    def _pause(self) -> float:
        """Return a jittered delay for when the server gave none."""
        return self.draw.uniform(0.5, 5)

    async def until(self, readies: int) -> None:
        """Return once all have been ready so often."""
        end = time.monotonic() + BACK_SECONDS
        while left := sum(agent.readies < readies for agent in self.agents):
            if time.monotonic() > end:
                raise TimeoutError(
                    f"{left} of {len(self.agents)} agents did not connect within "
                    f"{BACK_SECONDS:.0f} s."
                )
            await asyncio.sleep(0.25)


def add_agent(database: Database, issuer: str, count: int) -> list[Subscriber]:
    """Create `count` agents, then issue their ten-minute tokens."""
    scopes = [scope for text in SCOPES if (scope := parse_scope(text)) is not None]
    tenant_id = enroll_tenant(database, "main").id
    clients = database.run(lambda s: _clients(s, tenant_id, count))
    keys = TokenKeys(issuer, [SECRET_KEY])
    issued = database.run(lambda s: [keys.issue(s, client, scopes) for client in clients])
    return [
        Subscriber(
            f"/api/v1/agents/{encode_id(Prefix.AGENT, client.principal_id)}/subscribe",
            token.access_token,
        )
        for client, token in zip(clients, issued, strict=True)
    ]


def _clients(session: Session, tenant_id: bytes, count: int) -> list[AuthenticatedClient]:
    """One is made as any agent is, and the others are copies of its rows: ten thousand in seconds."""
    made = create_agent(session, tenant_id, name="first", grants=SCOPES)
    ids, own = new_ids(count), new_ids(count)
    for table, key, others in (
        (Client.__table__, "principal_id", [{"name": f"agent-{n}"} for n in range(count)]),
        (GrantedScope.__table__, "principal_id", [{}] * count),
        (Credential.__table__, "principal_id", [{"credential_id": one} for one in own]),
        (Inbox.__table__, "recipient_id", [{"epoch": one} for one in own]),
    ):
        query = select(table).where(table.c[key] == made.id)
        rows = [dict(row._mapping) for row in session.execute(query)]
        copies = [
            {**row, **other, key: one}
            for one, other in zip(ids, others, strict=True)
            for row in rows
        ]
        session.execute(insert(table), copies)
    agent = PrincipalKind.AGENT
    return [
        AuthenticatedClient(one, tenant_id, agent, its) for one, its in zip(ids, own, strict=True)
    ]


def memory_mib(served: LiveServer) -> int:
    """Of the web workers' own, together."""
    total = 0
    for pid in served.worker_pids():
        text = Path(f"/proc/{pid}/smaps_rollup").read_text()
        total += sum(int(line.split()[1]) for line in text.splitlines() if "Private" in line)
    return total // 1024


async def stampede(herd: Herd, served: LiveServer) -> list[str]:
    """Open all streams, restart the server, wait for reconnects, and return violations."""
    tasks = [asyncio.create_task(herd.listen(agent)) for agent in herd.agents]
    try:
        began = time.monotonic()
        await herd.until(1)
        say(
            f"Opened {len(herd.agents)} streams in {time.monotonic() - began:.0f} s. The web "
            f"workers use {memory_mib(served)} MiB."
        )
        began = time.monotonic()
        await asyncio.to_thread(served.stop)
        stopped = time.monotonic()
        await asyncio.to_thread(served.restart)
        say(
            f"The server stopped in {stopped - began:.0f} s and was ready again "
            f"{time.monotonic() - stopped:.0f} s later."
        )
        await herd.until(2)
        last = max(agent.back_at for agent in herd.agents)
        say(
            f"All agents reconnected within {last - began:.0f} s of the SIGTERM. The web workers "
            f"use {memory_mib(served)} MiB."
        )
    except TimeoutError as error:
        return [str(error)]
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    return list(find_violations(herd))


def find_violations(herd: Herd) -> list[str]:
    """Return the violations that the subscribers observed."""
    found = [
        f"{n} responses had status {status}."
        for status, n in herd.statuses.items()
        if status in (500, 502, 504)
    ]
    delays = [agent.told_ms for agent in herd.agents if agent.told_ms]
    if len(delays) < 0.9 * len(herd.agents):
        found.append(f"Only {len(delays)} of {len(herd.agents)} agents received a reconnect delay.")
    peak = max(Counter(ms // 100 for ms in delays).values(), default=0)
    if peak > 0.1 * len(delays) + 10:
        found.append(f"{peak} of {len(delays)} agents were told to reconnect in the same 100 ms.")
    return found


def main(argv: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.simulations.chaos.herd", description=__doc__
    )
    parser.add_argument("backend", choices=["mariadb", "mysql"], help="database to test on")
    parser.add_argument(
        "--agents", type=int, default=10_000, help="number of connected agents (default: 10000)"
    )
    parser.add_argument("--seed", type=int, help="random seed, to repeat an earlier run")
    args = parser.parse_args(argv)
    seed = drawn_seed() if args.seed is None else args.seed
    say(f"Testing a restart with {args.agents} connected agents on {args.backend} (seed {seed}).")
    raise_open_file_limit(args.agents)
    try:
        with run_folder("herd") as folder, ExitStack() as stack:
            server = start(args.backend, folder / args.backend, durable=False)
            stack.callback(server.kill)
            url = server.create_database("restante")
            RestanteCommand(url).upgrade()
            served = UnforkedServer(url, log=folder / "serve.log", workers=2)
            stack.enter_context(served)
            agents = add_agent(served.database, served.url, args.agents)
            herd = Herd(served.port, agents, random.Random(seed))
            found = asyncio.run(stampede(herd, served))
            _report(herd, found)
            sys.exit(1 if found else 0)
    except Unavailable as error:
        sys.exit(f"Cannot run the reconnection test. {error}")


def _report(herd: Herd, found: Sequence[str]) -> None:
    say(
        f"Responses by status (0 is a failed connection): {dict(sorted(herd.statuses.items()))}\n"
        f"Reconnect messages received: {herd.goodbyes.total()}"
    )
    say(f"Violations: {len(found)}")
    for one in found:
        say(f"  {one}")


if __name__ == "__main__":
    main()
