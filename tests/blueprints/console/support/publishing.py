"""Create sources and schedules, and post GitHub deliveries."""

from __future__ import annotations

from typing import Any

from werkzeug.test import TestResponse

from restante.accounts.admin import AdminCaller
from restante.audit.entries import IN_PROCESS
from restante.models.members import Role
from restante.models.sources import Scheme
from restante.sources.manage import create_source
from tests.blueprints.support.sources import SECRET, sign
from tests.support.jobs import make_job
from tests.support.world import Caller, World


def make_source(world: World, recipient: Caller, tenant: str = "acme", **settings: Any) -> str:
    """Create a source, by default for GitHub with SECRET, and return its ID."""
    admin = AdminCaller(world.tenants[tenant], IN_PROCESS, role=Role.TENANT_ADMIN, sudo=True)
    fields: dict[str, Any] = {"name": "hub", "project": "main", "recipients": [recipient.id]}
    fields |= {"scheme": Scheme.GITHUB, "secret": SECRET, **settings}
    secrets = world.state.source_secrets
    return world.state.database.run(lambda s: create_source(s, admin, secrets, **fields)).public_id


def deliver(
    world: World, source_id: str, body: bytes = b"{}", *, secret: str = SECRET, event: str = "push"
) -> TestResponse:
    """Post a body with GitHub's headers and signature."""
    headers = sign("github", body, secret, 0, "") | {"X-GitHub-Event": event}
    return world.app.test_client().post(f"/in/{source_id}", data=body, headers=headers)


def make_schedule(
    creator: Caller, recipient: Caller, event: dict[str, Any] | None = None, **settings: Any
) -> str:
    """Create a schedule, by default for 09:00 on weekdays in Berlin, and return its ID."""
    publication = {"recipients": [recipient.id], "project": "main", "type": "report.due"}
    body = {"name": "report", "cron": "0 9 * * 1-5", "timezone": "Europe/Berlin", **settings}
    response = creator.post(
        "schedules", {**body, "event": {**publication, "payload": {}, **(event or {})}}
    )
    assert response.status_code == 201, response.text
    return str(response.json["schedule_id"])


def publish_due_occurrences(world: World) -> None:
    """Run the maintenance job for schedules once."""
    make_job("schedules", world.state.database).run_once()
