"""Measure the CPU time of requests, pages, jobs and commands on a database with a history.

Requests and jobs run in this process, so that nothing else uses the database meanwhile.
"""

from __future__ import annotations

import itertools
import re
import resource
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from datetime import timedelta
from functools import partial
from math import inf
from pathlib import Path

import flask_migrate
from flask.testing import FlaskClient
from werkzeug.test import TestResponse

from bench.harness.databases import Backend
from bench.harness.month import (
    AGE,
    RARE_KEY,
    RARE_TYPE,
    TENANT,
    Month,
    build_event,
)
from bench.harness.system import cpu_seconds
from restante.ids import Prefix, encode_id
from restante.members.links import create_link
from restante.models.members import LinkPurpose
from restante.reporting.stats.samples import SLOT_SECONDS
from restante.storage.engine import make_engine
from restante.storage.search_steps import SCAN_LIMIT
from restante_server.app_root import MIGRATIONS
from restante_server.jobs.base import Job
from restante_server.jobs.runtime import make_maintenance_jobs
from restante_server.migrate import migration_context
from tests.support.factories import pass_time, set_rules
from tests.support.serving import RESTANTE, environment
from tests.support.world import World, open_world

Costs = dict[str, float]
"""The CPU seconds of the server and its database, by operation."""
Operations = dict[str, Callable[[], object]]

CALLS = 5
PLAIN_POLL = "Poll: Events"
UPGRADE_FROM = "0023"
"""The schema revision from which the upgrade is measured."""
SETTINGS: Mapping[str, object] = {"rate_limit_per_second": 0}


class Installation:
    """A database with a month of history, and the means to measure operations on it."""

    def __init__(self, backend: Backend, url: str, folder: Path, month: Month) -> None:
        self.backend, self.url, self.folder, self.month = backend, url, folder, month
        self.settings = {"RESTANTE_INSTANCE": str(folder / f"{backend.kind}-instance")}

    def measure_once(self, action: Callable[[], object]) -> float:
        """Return the CPU seconds of this process, its commands and the database during a call."""
        before = self._read_cpu()
        action()
        return self._read_cpu() - before

    def run(self, *words: str) -> None:
        """Run a `restante` command. Raises RuntimeError if it fails."""
        env = environment(self.url, self.settings)
        done = subprocess.run(  # noqa: S603 - fixed arguments
            [RESTANTE, *words], env=env, capture_output=True, text=True, check=False
        )
        if done.returncode:
            raise RuntimeError(f"restante {' '.join(words)} failed:\n{done.stdout}{done.stderr}")

    def measure_command(self, *words: str) -> float:
        return self.measure_once(partial(self.run, *words))

    @contextmanager
    def open(self) -> Iterator[World]:
        """Run the application in this process."""
        with open_world(self.url, dict(SETTINGS), populate=False) as world:
            yield world

    def _read_cpu(self) -> float:
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        database = 0 if self.backend.kind == "sqlite" else cpu_seconds(self.backend.pid)
        return time.process_time() + commands.ru_utime + commands.ru_stime + database


def measure_in_turn(sites: Sequence[Installation]) -> list[Costs]:
    """Return the cost of each request, page, job and quick command, for each installation.

    The installations take turns, so that other load on the machine affects them equally. A cost is
    the lowest of several calls, because that load only ever adds to it.
    """
    costs: list[Costs] = [{} for _ in sites]
    with ExitStack() as stack:
        worlds = [stack.enter_context(site.open()) for site in sites]
        for list_operations in (
            _list_jobs,
            _list_requests,
            _list_pages,
            _list_polls,
            _list_commands,
        ):
            operations = list(map(list_operations, sites, worlds))
            for name in operations[0]:
                for _ in range(CALLS):
                    for site, own, cost in zip(sites, operations, costs, strict=True):
                        cost[name] = min(cost.get(name, inf), site.measure_once(own[name]))
    return costs


def _list_jobs(site: Installation, world: World) -> Operations:
    """Return a pass of each background job, after it has caught up with its work."""
    jobs = make_maintenance_jobs(world.state.database)
    for job in jobs:
        _catch_up(job)
    return {f"Job `{job.name}`": partial(_run_next_pass, job) for job in jobs}


def _list_requests(site: Installation, world: World) -> Operations:
    """Return the requests of agents and of their sender. They must run in this order."""
    month, numbers, claims = site.month, itertools.count(1), []
    sender, busy, offline = (
        replace(caller, client=world.client).signed_in()
        for caller in (month.sender, month.busy, month.offline)
    )

    def publish() -> None:
        event = build_event(month.events + 8 * next(numbers) + 1, busy, 1_000)
        sender.call_json("POST", "events", **event)

    def acknowledge() -> None:
        event = claims.pop()
        path = f"A/inbox/{event['event_id']}/ack"
        busy.call_json("POST", path, claim_generation=event["claim_generation"])

    return {
        "Publish": publish,
        "Claim": lambda: claims.extend(busy.claim(limit=1)),
        "Acknowledge": acknowledge,
        "Read the oldest page": partial(busy.call_json, "GET", "A/inbox"),
        "Get the agent's state": partial(busy.call_json, "GET", "A/state"),
        "Count an offline agent's events": partial(offline.call_json, "GET", "A/inbox/stats"),
        "List the sender's events": partial(
            sender.call_json, "GET", "events?correlation_id=correlation-0"
        ),
    }


def _list_pages(site: Installation, world: World) -> Operations:
    """Return requests for the console's pages, as the tenant's admin."""
    month, browser = site.month, sign_in(world, site.month)
    callback_id = encode_id(Prefix.CALLBACK, month.callback_id)
    pages = {
        "Overview": "/overview",
        "Agents": "/inboxes",
        "The busiest agent": f"/inboxes/{month.busy.id}",
        "The offline agent": f"/inboxes/{month.offline.id}",
        "Events": "/events",
        "Events by correlation ID": "/events?correlation_id=correlation-0",
        "Events of a rare type": f"/events?type={RARE_TYPE}",
        "Events of a rare type in one inbox": f"/events?type={RARE_TYPE}&recipient=busy",
        "Events of an ordering key": f"/events?ordering_key={RARE_KEY}",
        "The oldest event": f"/events/{month.first_event_id}",
        "Quarantine": "/quarantine",
        "Questions": "/questions",
        "Answered questions": "/questions/answered",
        "Callbacks": "/callbacks",
        "A callback and its attempts": f"/callbacks/{callback_id}",
        "Audit log": "/audit",
        "Audit log, a rare action": "/audit?action=event.erase",
    }
    return {f"Page: {name}": partial(get, browser, path) for name, path in pages.items()}


def _list_polls(site: Installation, world: World) -> Operations:
    """Return the polls of open event lists, whose searches have reached the oldest event."""
    browser, polls = sign_in(world, site.month), {}
    for name, path in (
        (PLAIN_POLL, "/events?"),
        ("Poll: Events of a rare type", f"/events?type={RARE_TYPE}"),
        ("Poll: Events of a rare type in one inbox", f"/events?type={RARE_TYPE}&recipient=busy"),
        ("Poll: Events of an ordering key", f"/events?ordering_key={RARE_KEY}"),
    ):
        html = get(browser, path).text
        for _ in range(2 + site.month.events // SCAN_LIMIT):
            if 'id="next-step"' not in html:
                break
            html = get(browser, _add_progress(path, html), trigger="search-step").text
        poll = partial(get, browser, _add_progress(path, html), trigger="poll")
        if name != PLAIN_POLL and site.month.first_event_id not in poll().text:
            raise RuntimeError(f"A poll of {path} does not show the oldest event.")
        polls[name] = poll
    return polls


def _list_commands(site: Installation, world: World) -> Operations:
    """Return the commands whose work does not depend on the history."""
    return {
        f"`{command}`": partial(site.run, *command.split())
        for command in ("doctor", "quarantine list")
    }


def measure_long_operations(site: Installation) -> Costs:
    """Measure the operations that go through the history. The last one deletes it."""
    costs = {"`audit verify`": site.measure_command("audit", "verify")}
    _downgrade(site)
    costs["`db upgrade`"] = site.measure_command("db", "upgrade")
    if site.backend.kind == "sqlite":
        backup = str(site.folder / "backup.db")
        costs["`db backup`"] = site.measure_command("db", "backup", backup)
        costs["Restore"] = site.measure_command("db", "restore", backup, "--yes")
    else:
        costs["Restore"] = site.measure_command("db", "restored")
    with site.open() as world:
        database = world.state.database
        set_rules(database, retention_seconds=int(0.75 * AGE / timedelta(seconds=1)))
        (retention,) = (job for job in make_maintenance_jobs(database) if job.name == "retention")
        costs["Archive a quarter of the events"] = site.measure_once(partial(_catch_up, retention))
    site.run("agent", "remove", "offline", "--yes")
    costs["`agent erase`"] = site.measure_command(
        "agent", "erase", "offline", "--yes", "--reason", "benchmark"
    )
    site.run("tenant", "suspend", TENANT)
    costs["`tenant delete`"] = site.measure_command("tenant", "delete", TENANT, "--yes")
    return costs


def create_sign_in_path(world: World, month: Month) -> str:
    """Return the path of a new sign-in link for the tenant's admin."""
    secret = world.state.database.run(lambda s: create_link(s, month.member, LinkPurpose.SIGN_IN))
    return f"/sign-in/{secret}"


def sign_in(world: World, month: Month) -> FlaskClient:
    """Return a client with a console session."""
    browser, path = world.app.test_client(), create_sign_in_path(world, month)
    (token,) = re.findall(r'name="csrf"\s+value="([^"]+)"', get(browser, path).text)
    browser.post(path, data={"csrf": token}, base_url=world.state.settings.public_url)
    return browser


def get(browser: FlaskClient, path: str, *, trigger: str | None = None) -> TestResponse:
    """Request a console page, as htmx does if the ID of a triggering element is given.

    Raises:
        RuntimeError: The status is not 200.

    """
    base_url = browser.application.extensions["restante"].settings.public_url
    headers = {"HX-Request": "true", "HX-Trigger": trigger} if trigger else {}
    response = browser.get(path, base_url=base_url, headers=headers)
    if response.status_code != 200:
        raise RuntimeError(f"GET {path} returned {response.status}.")
    return response


def _add_progress(path: str, html: str) -> str:
    """Return a list's path with the token of the search that a response shows."""
    found = re.search(r'id="search-progress"\s+data-token="([^"]+)"', html)
    return f"{path}&progress={found[1]}" if found else path


def _catch_up(job: Job) -> None:
    while job.run_once().get("more"):
        pass


def _run_next_pass(job: Job) -> None:
    if job.name == "sample":  # It would skip a slot that already has a sample.
        pass_time(job.database, SLOT_SECONDS)
    job.run_once()


def _downgrade(site: Installation) -> None:
    """Return to an earlier schema. A SQLite file of that time could not shrink."""
    engine = make_engine(site.url, read_timeout_seconds=3_600)
    with migration_context(engine, MIGRATIONS):
        flask_migrate.downgrade(revision=UPGRADE_FROM)
    if site.backend.kind == "sqlite":
        engine.raw_connection().cursor().executescript("PRAGMA auto_vacuum=NONE; VACUUM")
    engine.dispose()
