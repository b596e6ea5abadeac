"""Fuzz a real server over HTTP for a given time, and exit with status 1 if there are findings.

Example: `python -m tests.simulations.fuzz.run sqlite --seconds 60 --seed 7`.
"""

from __future__ import annotations

import argparse
import random
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from tests.end_to_end.acceptance.seeds import drawn_seed, say
from tests.simulations.fuzz import raw_http
from tests.simulations.fuzz.campaign import Campaign
from tests.simulations.fuzz.targets import Targets
from tests.simulations.fuzz.transports import HTTPTransport
from tests.simulations.run_folder import run_folder
from tests.support.databases.servers import start
from tests.support.ports import free_port
from tests.support.programs.unavailable import Unavailable
from tests.support.serving import LiveServer, RestanteCommand, UnforkedServer
from tests.support.world import open_world

MAX_GROWTH_KIB = 96 * 1024
"""Allowed memory growth of all workers after the first round. Python keeps memory from large bodies."""
MAX_PRINTED_FINDINGS = 20
HOST = "127.0.0.1"
ALLOWED_FAILURES = {
    0: "The connection closed without a response. This is allowed for invalid HTTP.",
    501: "Unknown transfer encoding. This is allowed only for malformed HTTP.",
    503: "The server was overloaded. This is allowed with a Retry-After header.",
    505: "Unknown HTTP version. This is allowed only for malformed HTTP.",
}


@dataclass
class FuzzRun:
    """A running server, with the response statuses and the findings so far."""

    served: LiveServer
    targets: Targets
    seed: int
    statuses: Counter[int] = field(default_factory=Counter)
    findings: list[str] = field(default_factory=list)

    def run_round(self, number: int, variants: int) -> None:
        """Fuzz every endpoint, then send malformed HTTP."""
        self.targets.reset()
        transport = HTTPTransport(HOST, self.served.port)
        campaign = Campaign(self.targets, transport, self.seed + number, variants)
        campaign.fuzz_api()
        campaign.fuzz_pages()
        self.statuses += campaign.statuses
        self.findings += campaign.findings
        self._send_raw_requests(random.Random(f"{self.seed} {number}"))

    def _send_raw_requests(self, rng: random.Random) -> None:
        client = raw_http.RawClient(HOST, self.served.port, self.targets.home.agent.token)
        for path in ("/api/v1/events", "/oauth/token", "/device"):
            for data in (
                *raw_http.bad_chunked_requests(client, path),
                *raw_http.bad_request_heads(client, path),
            ):
                self._send_and_check(client, data, raw_http.REJECTED | {200, 303, 421, 429})
            for data in raw_http.smuggling_requests(client, path):
                if raw_http.SMUGGLED.encode() in self._send_and_check(
                    client, data, raw_http.REJECTED | {200, 421, 429}
                ):
                    self.findings.append(f"request smuggling with {data[:400]!r}")
        data, ids = raw_http.pipelined_requests(client, rng, rng.randrange(2, 60))
        received = self._send_and_check(client, data, raw_http.REJECTED | {200})
        offsets = [received.find(item.encode()) for item in ids]
        if -1 in offsets or offsets != sorted(offsets):
            self.findings.append(
                f"{len(ids)} pipelined requests got responses out of order: {offsets}"
            )
        for body in raw_http.large_bodies(8 * raw_http.MIB):
            head = client.head("/api/v1/events", f"Content-Length: {len(body)}")
            self._send_and_check(client, head + body, raw_http.REJECTED)

    def _send_and_check(
        self, client: raw_http.RawClient, data: bytes, allowed: frozenset[int]
    ) -> bytes:
        try:
            received = client.send(data)
        except TimeoutError:
            self.findings.append(f"timeout for {data[:300]!r}")
            return b""
        statuses = raw_http.parse_statuses(received) or [0]
        self.statuses.update(statuses)
        if unexpected := set(statuses) - allowed:
            self.findings.append(
                f"unexpected status {sorted(unexpected)} for {data[:300]!r}\n  {received[:300]!r}"
            )
        return received

    def memory_kib(self) -> int:
        """Return the private memory of all web workers."""
        total = 0
        for pid in self.served.worker_pids():
            text = Path(f"/proc/{pid}/smaps_rollup").read_text()
            total += sum(int(row.split()[1]) for row in text.splitlines() if "Private" in row)
        return total


@contextmanager
def start_server(backend: str, folder: Path, seed: int) -> Iterator[FuzzRun]:
    """Start a database and a server. Raises Unavailable if the database is not installed."""
    with ExitStack() as stack:
        url = f"sqlite:///{folder / 'restante.db'}"
        if backend != "sqlite":
            server = start(backend, folder / backend, durable=False)
            stack.callback(server.kill)
            url = server.create_database("restante")
        settings = {"RESTANTE_INSTANCE": str(folder / "instance")}
        RestanteCommand(url, settings=settings).upgrade()
        port = free_port()
        workers = 1 if backend == "sqlite" else 2
        served = UnforkedServer(
            url, log=folder / "serve.log", workers=workers, port=port, settings=settings
        )
        stack.enter_context(served)
        # A second application in this process creates the test tenants in the server's database.
        world = stack.enter_context(open_world(url, {"public_url": served.url}))
        yield FuzzRun(served, Targets(world), seed)


def open_slow_requests(fuzz: FuzzRun, stack: ExitStack) -> None:
    """Keep 100 requests with unfinished headers or bodies open during the whole run."""
    client = raw_http.RawClient(HOST, fuzz.served.port, fuzz.targets.home.agent.token)
    raw_http.open_slow_bodies(client, "/api/v1/events", 50, stack)
    for _ in range(50):
        connection = stack.enter_context(client.connect())
        connection.sendall(b"GET / HTTP/1.1\r\nX-A: ")


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.simulations.fuzz.run", description=__doc__
    )
    parser.add_argument(
        "backend", choices=["sqlite", "mariadb", "mysql", "oceanbase"], help="database to test on"
    )
    parser.add_argument("--seconds", type=float, default=60, help="length of the run (default: 60)")
    parser.add_argument("--seed", type=int, help="random seed, to repeat an earlier run")
    parser.add_argument(
        "--variants",
        type=int,
        default=3,
        help="values to try for each field in each round (default: 3)",
    )
    args = parser.parse_args()
    seed = drawn_seed() if args.seed is None else args.seed
    say(f"Fuzzing the server on {args.backend} for {args.seconds:.0f} s (seed {seed}).")
    try:
        with (
            run_folder("fuzz") as folder,
            start_server(args.backend, folder, seed) as fuzz,
            ExitStack() as stack,
        ):
            sys.exit(_run(fuzz, args.seconds, args.variants, stack))
    except Unavailable as error:
        sys.exit(f"Cannot run the fuzzer. {error}")


def _run(fuzz: FuzzRun, seconds: float, variants: int, stack: ExitStack) -> int:
    end, number = time.monotonic() + seconds, 0
    pids = fuzz.served.worker_pids()
    open_slow_requests(fuzz, stack)
    fuzz.run_round(0, 1)
    before = fuzz.memory_kib()
    while time.monotonic() < end:
        number += 1
        say(f"{end - time.monotonic():5.0f} s left: round {number}")
        fuzz.run_round(number, variants)
    growth = fuzz.memory_kib() - before
    if growth > MAX_GROWTH_KIB:
        fuzz.findings.append(f"the memory use of the web workers grew by {growth} KiB")
    if fuzz.served.worker_pids() != pids:
        fuzz.findings.append(f"a web worker exited: {fuzz.served.process.tail()}")
    log = fuzz.served.log.read_text(errors="replace")
    if "Traceback" in log:
        fuzz.findings.append(f"the log has a traceback: {log[log.index('Traceback') :][:2000]}")
    say(f"Responses: {fuzz.statuses.total()}. By status: {dict(sorted(fuzz.statuses.items()))}")
    for status in sorted(ALLOWED_FAILURES.keys() & fuzz.statuses.keys()):
        say(f"  {status}: {ALLOWED_FAILURES[status]}")
    say(f"Web worker memory: {before} KiB after the first round, {growth:+} KiB since then")
    say(f"Problems found: {len(fuzz.findings)}")
    for item in fuzz.findings[:MAX_PRINTED_FINDINGS]:
        say(f"  {item}")
    return int(bool(fuzz.findings))


if __name__ == "__main__":
    main()
