"""Change the seeded data behind every live page: first add to it, and then take away."""

from __future__ import annotations

from collections.abc import Callable

from restante.models.members import Role
from tests.blueprints.console.support.browser import make_member, signed_in
from tests.blueprints.console.support.callbacks import add_attempts
from tests.blueprints.console.support.publishing import deliver, make_source
from tests.end_to_end.browser.seeded_conversation import CORRELATION_ID
from tests.end_to_end.browser.seeded_server import TENANT, SeededServer, fail, publications, send
from tests.support.world import verbs


def _sign_in(server: SeededServer) -> Callable[..., None]:
    """Return a function that submits a form as the admin. Its path can name seeded IDs in braces."""
    admin = signed_in(server.world, server.members[Role.TENANT_ADMIN])
    common = {"csrf": admin.token(), "audit_reason": "agreed"}

    def submit(path: str, **fields: str) -> None:
        response = admin.post(path.format(**server.ids), common | fields)
        if response.status_code == 409:  # The form came from no page, so one shows the details.
            response = admin.send(path.format(**server.ids))
        assert response.status_code == 303, (path, admin.page.one("main").text)

    return submit


def add_activity(server: SeededServer) -> None:
    """Create more of everything, and change what exists."""
    world, ids, service = server.world, server.ids, server.admin_service
    assert service is not None
    submit, agent = _sign_in(server), server.agents["invoice-reconciler"]
    manager = world.service(TENANT, "manager", ["tenant:agents:write"])
    newcomer = world.agent(TENANT, "newcomer", verbs("billing"))
    make_member(world, TENANT, email="new@example.com")
    signed_in(world, server.members[Role.OPERATOR])
    send(service, publications(agent, "billing", "invoice.check", 3))
    service.publish(newcomer, project="billing", correlation_id=CORRELATION_ID)
    fail(agent, 2, 'E_SCHEMA: missing field "currency"')
    agent.claim(limit=1, lease_seconds=600)
    settings = {"description": "Checks invoices", "max_claims_per_hour": 500, "a2a": True}
    for response in (
        server.agents["route-planner"].post(
            f"A/inbox/{ids['event_id']}/reject", {"claim_generation": 1, "reason": "No route"}
        ),
        manager.post("admin/projects", {"slug": "archive"}),
        manager.call("PATCH", "admin/projects/dispatch", json={"keep_payload_seconds": 0}),
        manager.call("PATCH", f"admin/agents/{agent.id}", json=settings),
        agent.call("PUT", "A/memory/billing/notes/ledger", json={"value": 1}),
        agent.post("rooms", {"project": "billing", "name": "audit", "members": [agent.id]}),
        service.call("PATCH", f"schedules/{ids['schedule_id']}", json={"cron": "0 7 2 * *"}),
        service.post("admin/quarantine/redrive", {"filter": {}, "reason": "fixed"}),
    ):
        assert response.status_code < 300, response.text
    for client in (agent, service):
        submit("/scopes/apply", client=client.id, grant="agent:archive:publish")
    submit("/callbacks/{callback_id}/approve")
    submit("/inboxes/{agent_id}/pause")
    add_attempts(world, ids["callback_id"], 204, 502)
    deliver(world, ids["source_id"], b'{"n": 2}', event="push")
    make_source(world, agent, TENANT, project="billing", name="ledger")


def end_everything(server: SeededServer) -> None:
    """Answer, cancel, reject, disable or remove the subject of each page, and let time pass."""
    submit = _sign_in(server)
    submit("/questions/{question_id}", decision="accept")
    submit("/assignments/{assignment_id}/cancel")
    submit("/events/{failed_event_id}/cancel")
    submit("/jobs/{job_id}/dismiss")
    submit("/callbacks/{callback_id}/reject")
    submit("/callbacks/{unverified_callback}/reject")
    submit("/schedules/{schedule_id}/pause")
    submit("/members/{member_id}/disable")
    submit("/services/{service_id}/remove")
    submit("/inboxes/{agent_id}/remove", typed="invoice-reconciler")
    server.world.pass_time(120)
