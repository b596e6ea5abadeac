"""The second half of the restore drill: restore a full tenant, then use every feature."""

from __future__ import annotations

import json
from collections.abc import Callable
from datetime import timedelta
from functools import partial
from pathlib import Path

from restante.accounts.projects import create_project
from restante.models.members import Role
from restante.models.policies import POLICIES
from restante.storage.transaction import Database
from restante_server.jobs.runtime import Runtime, make_maintenance_jobs
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.console.support.resources import seed_resources
from tests.blueprints.support.callbacks import WebhookReceiver, call_out_to, http
from tests.blueprints.support.resources import Resources, create_resources
from tests.blueprints.support.route_requests import Route, routes
from tests.end_to_end.browser.pages import pages_of
from tests.restante.operations.full_tenant import dump, start_full_tenant
from tests.support.world import World, open_world


def drill_features(url: str, folder: Path, back_up_and_restore: Callable[[], None]) -> None:
    """Fill every table, restore, and then use every console page, API route and background job."""
    with open_world(url, {"instance": folder}, populate=False) as world:
        database = world.state.database
        database.clock_offset = -timedelta(days=31)  # Archiving an event advances the clock.
        full = start_full_tenant(database, "acme")
        world.tenants["acme"] = full.id
        database.run(partial(create_project, tenant_id=full.id, slug="main"))
        shared, page_values = seed_resources(world, "acme", "shared", slug="main")
        calls = [
            (route, shared if route.method == "GET" else create_resources(world, "acme", f"n{n}"))
            for n, route in enumerate(routes(world.app))
        ]
        full.fill_empty_tables()
        rows = dump(database)
        assert [table.name for table in POLICIES if not rows[table]] == []
        database.engine.dispose()

        back_up_and_restore()

        browser = signed_in(world, role=Role.TENANT_ADMIN)
        for path in pages_of(world.app, Role.TENANT_ADMIN, page_values):
            assert browser.get(path).status_code < 500, path
        world.pass_time(60)  # The events that were claimed can be claimed again.
        for route, resources in calls:
            caller = resources.caller(route)
            scopes = next(scopes for each, scopes in world.signed_in if each is caller)
            caller.token = world.token(caller, scopes)
            _call(route, resources)
        _run_jobs(world, folder)


def _call(route: Route, resources: Resources) -> None:
    """Send a route's valid request. A settlement first needs a new claim."""
    arguments = json.dumps(route.given(resources.ids))
    if (old := '"claim_generation": 1') in arguments:
        (event,) = (e for e in resources.agent.claim() if e["event_id"] == resources.ids.claimed)
        arguments = arguments.replace(old, f'"claim_generation": {event["claim_generation"]}')
    response = route.call(resources.caller(route), resources.ids, **json.loads(arguments))
    assert response.status_code in (200, 201, 202), (str(route), response.text)


def _run_jobs(world: World, folder: Path) -> None:
    """Run all jobs now, and again when the restored rows are old enough for retention."""
    receiver = call_out_to(world, WebhookReceiver(lambda _: http(b""))).receiver
    runtime = Runtime(world.state, folder)
    assert runtime.maintenance is not None
    jobs = [*runtime.jobs.jobs, *runtime.maintenance.jobs.jobs]
    try:
        for job in jobs:
            assert not job.run_once().get("failed"), job.name
    finally:
        for job in jobs:
            job.finish()
        runtime.stop()
        runtime.database.engine.dispose()
    assert receiver.requests, "No webhook was delivered."
    # This prunes the commit marks, so it cannot use a `Database` that still remembers them.
    database = world.state.database
    later = Database(database.engine, context=database.context, clock_offset=timedelta(days=31))
    for job in make_maintenance_jobs(later):
        assert not job.run_once().get("failed"), job.name
