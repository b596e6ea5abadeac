"""A company behind one address meets no limit, although one of its agents has a wrong secret.

The clients never retry, so any refusal fails the test. No event ends before all have started, so a
limit on concurrent work fails it too.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import update
from sqlalchemy.orm import Session

from restante.auth.rate_limits import MAX_FAILURES
from restante.callbacks.registration.host_limit import MAX_FAILURES_PER_HOST
from restante.members.accounts import create_member
from restante.members.links import create_link
from restante.models.callbacks import Callback
from restante.models.members import LinkPurpose, Role
from restante_agent import Delivery
from restante_agent.callbacks import Receiver
from tests.blueprints.console.support.html import parse
from tests.blueprints.support.callbacks import SECRET, decided
from tests.support.deployment import Deployment
from tests.support.http_client import HttpClient
from tests.support.listening import Listener
from tests.support.paths import ROOT
from tests.support.processes import Process
from tests.support.serving import LiveServer
from tests.support.tls_endpoint import TLSEndpoint
from tests.support.waiting import wait_until
from tests.support.world import Caller, verbs

AGENTS, REPLICAS, CALLBACKS, PEOPLE = 200, 50, 100, 30
GRANTS = verbs("p", "read", "claim", "callback")
SERVE_WITH_LONG_WAITS = """
from gevent import monkey
monkey.patch_all()
from unittest.mock import patch
from restante_server.cli.main import main
patch("restante_server.fairness.scheduler.MAX_WAIT_SECONDS", 120).start()
patch("restante.callbacks.registration.challenger.WAIT_SECONDS", 120).start()
main()
"""


class ServerWithLongWaits(LiveServer):
    """A server whose requests may wait longer in a queue, so the machine's speed does not matter."""

    def _launch(self, words: list[str], env: Mapping[str, str]) -> Process:
        argv = [sys.executable, "-c", SERVE_WITH_LONG_WAITS, *words]
        return Process(argv, log=self.log, env=env, cwd=ROOT)


def run_together(work: Callable[[Any], Any], items: Sequence[Any]) -> list[Any]:
    with ThreadPoolExecutor(len(items)) as pool:
        return list(pool.map(work, items))


class Company(Deployment):
    """Agents with streams, the replicas of `agent`, agents with callbacks, and people."""

    def __init__(self, served: LiveServer, endpoint: TLSEndpoint) -> None:
        super().__init__(served, grants=GRANTS)
        self.admin = self.add_service("tenant:callbacks:write")
        accounts = [self.tenant.agent(*GRANTS) for _ in range(AGENTS)]
        self.agents = [Caller(served.client, a.public_id, a.client_secret) for a in accounts]
        self.replicas = [replace(self.agent) for _ in range(REPLICAS)]
        self.links = served.database.run(self._invite_people)
        self.running: set[str] = set()
        self.may_finish = threading.Event()
        self._host = f"localhost:{endpoint.port}"
        receiver = Receiver(self._handle, secrets=[SECRET])
        self._endpoint = endpoint.start_server("127.0.0.1", endpoint.port, receiver.respond)

    def close(self) -> None:
        super().close()
        self.may_finish.set()
        self._endpoint.shutdown()
        self._endpoint.server_close()

    def _invite_people(self, session: Session) -> list[str]:
        invite = partial(create_member, session, self.tenant.id, role=Role.OPERATOR)
        people = [invite(email=f"{number}@example.com") for number in range(PEOPLE)]
        return [f"/sign-in/{create_link(session, p, LinkPurpose.SIGN_IN)}" for p in people]

    def _handle(self, delivery: Delivery) -> None:
        self.running.add(delivery.event.event_id)
        self.may_finish.wait()

    @contextmanager
    def run_stale_replica(self) -> Iterator[None]:
        """Keep sending a wrong secret for the replicas' agent. The block starts at the limit."""
        stale, stop = replace(self.agent, secret=self.producer.secret), threading.Event()

        def keep_trying() -> None:
            while not stop.wait(0.1):
                assert stale.request_token().status_code in (401, 429)

        statuses = [stale.request_token().status_code for _ in range(MAX_FAILURES + 1)]
        assert statuses == [401] * MAX_FAILURES + [429]
        with ThreadPoolExecutor() as pool:
            trying = pool.submit(keep_trying)
            try:
                yield
            finally:
                stop.set()
        trying.result()

    def connect(self, agent: Caller) -> Listener:
        agent.token = agent.signed_in("granted").token
        return self.listen(agent=agent)

    def sign_in(self, link: str) -> None:
        """Sign in to the console, and start a device login for a laptop."""
        browser = HttpClient(self.served.url)
        form = parse(browser.get(link).text).one("input", name="csrf")
        assert browser.post(link, data={"csrf": form.attributes["value"]}).status_code == 303
        assert browser.get("/account").status_code == 200
        login = browser.post("/oauth/device_authorization", data={"client_id": self.agent.id})
        assert login.status_code == 200

    def build_callback(self, agent: Caller, secret: str = SECRET) -> dict[str, Any]:
        """Return a registration whose requests stay open for longer than the test waits."""
        url = f"https://{self._host}/{agent.id}"
        return {"url": url, "secret": secret, "mode": "deliver", "timeout_seconds": 600}

    def register(self, agent: Caller) -> str:
        return agent.call_json("POST", "A/callbacks", **self.build_callback(agent))["callback_id"]

    def send_to_each(self, agents: Sequence[Caller]) -> set[str]:
        events = [self.build_event(recipients=[agent.id]) for agent in agents]
        created = self.producer.call_json("POST", "events", events=events)["events"]
        return {event["event_id"] for event in created}


@pytest.fixture
def company(migrated_database_url: str, tmp_path: Path) -> Iterator[Company]:
    endpoint = TLSEndpoint(tmp_path)
    served = ServerWithLongWaits.in_folder(
        tmp_path, migrated_database_url, workers=2, settings=endpoint.settings
    )
    with served, closing(Company(served, endpoint)) as made:
        yield made


def check_workers(company: Company) -> None:
    """Connect everybody at once. As after a restart, the server has not seen the agents' secrets."""
    workers = company.replicas + company.agents
    streams = run_together(company.connect, workers)
    assert {stream.status for stream in streams} == {200}
    sent = company.send_to_each(workers)
    for stream in streams:
        stream.wait_for("inbox_updated")
    claims = run_together(lambda worker: worker.claim(limit=1, wait_seconds=30), workers)
    assert {event["event_id"] for (event,) in claims} == sent
    assert not any(stream.ended.is_set() for stream in streams)


def check_callbacks(company: Company) -> None:
    """Register callbacks beside one with a wrong secret, and keep all of them busy at once."""
    wrong = company.build_callback(company.agent, SECRET[:-8] + "AAAA" + SECRET[-4:])
    tries = [company.agent.post("A/callbacks", wrong) for _ in range(MAX_FAILURES_PER_HOST + 1)]
    assert (tries[0].status_code, tries[-1].status_code) == (422, 429)
    agents = company.agents[:CALLBACKS]
    for callback_id in run_together(company.register, agents):
        assert decided(company.admin, callback_id, "approve").status_code == 200
    took_long = update(Callback).values(last_duration_ms=30_000)
    company.served.database.run(lambda session: session.execute(took_long))
    sent = company.send_to_each(agents)
    wait_until(
        lambda: sent <= company.running, "every callback to get its event", timeout_seconds=240
    )


@pytest.mark.slow
@pytest.mark.all_databases
@pytest.mark.timeout(600)
def test_nobody_else_is_refused_or_delayed(company: Company) -> None:
    with company.run_stale_replica():
        check_workers(company)
        run_together(company.sign_in, company.links)
        check_callbacks(company)
