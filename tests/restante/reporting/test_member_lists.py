"""Test the console's lists of events, assignments and failure causes."""

from __future__ import annotations

from restante.accounts.tenants import list_tenants
from restante.coordination import assignment_listing
from restante.coordination.assignments import AssignmentRequest, assign
from restante.inbox.reading.event_filter import EventFilter
from restante.lifecycle import Status
from restante.members.accounts import create_member, get_member_by_email
from restante.models.coordination import AssignmentState
from restante.models.members import Role
from restante.operations.status import database_report, load_system_status
from restante.quarantine import causes, listing
from restante.reporting.search.event_search import list_tenant_events
from tests.restante.quarantine.factories import poison
from tests.restante.reporting.operators import operator_of
from tests.support.factories import AgentInbox, make_tenant


def test_events_across_inboxes_are_paged_newest_first(inbox: AgentInbox) -> None:
    other = inbox.tenant.agent()
    ids = [to.publish(type=f"t{n % 3}").event_id for n in range(4) for to in (inbox, other)]
    make_tenant(inbox.database).agent().publish()
    who = operator_of(inbox.tenant.id)
    seen: list[int | None] = []
    token = None
    for _ in range(10):

        def page(session, token=token):
            return list_tenant_events(session, who, EventFilter(), limit=3, token=token)

        found = inbox.run(page)
        seen += [item.sequence_number for item in found.items]
        token = found.next_token
        if token is None:
            break
    assert seen == [4, 4, 3, 3, 2, 2, 1, 1]
    assert len(ids) == 8
    narrow = EventFilter(recipient_id=inbox.id, type="t0", status=Status.PENDING)
    found = inbox.run(lambda s: list_tenant_events(s, who, narrow, limit=10))
    assert [item.sequence_number for item in found.items] == [4, 1]
    absent = EventFilter(recipient_id=bytes(16))
    assert inbox.run(lambda s: list_tenant_events(s, who, absent, limit=10)).items == []


def test_assignments_are_sorted_by_state_then_newest(inbox: AgentInbox) -> None:
    service = inbox.tenant.service
    for capability in ("none", None, "none", None):
        work = AssignmentRequest(project="p", payload=b"{}", capability=capability, candidates=None)
        inbox.run(lambda s, work=work: assign(s, service, work))
    who, states, token = operator_of(inbox.tenant.id), [], None
    for _ in range(4):

        def page(session, token=token):
            return assignment_listing.list_assignments(session, who, limit=3, token=token)

        found, token = inbox.run(page)
        states += [item.state for item in found]
        if token is None:
            break
    assert states == [AssignmentState.UNROUTABLE] * 2 + [AssignmentState.ASSIGNED] * 2
    assert inbox.run(lambda s: assignment_listing.count_unroutable(s, who)) == 2
    stranger = operator_of(make_tenant(inbox.database).id)
    assert inbox.run(lambda s: assignment_listing.list_assignments(s, stranger, limit=3)) == (
        [],
        None,
    )


def test_causes_count_all_matching_events(inbox: AgentInbox, monkeypatch) -> None:
    poison(inbox, 2, message="older")
    poison(inbox, 3, message="newer")
    who = operator_of(inbox.tenant.id)
    groups = inbox.run(lambda s: causes.list_groups(s, who, EventFilter()))
    assert [(item.message, item.count) for item in groups] == [("newer", 3), ("older", 2)]
    signature = groups[0].failure_signature
    assert inbox.run(lambda s: listing.count_quarantined(s, who, signature)) == 3
    mine = EventFilter(recipient_id=inbox.id)
    groups = inbox.run(lambda s: causes.list_groups(s, who, mine))
    assert [(item.message, item.count) for item in groups] == [("newer", 3), ("older", 2)]
    monkeypatch.setattr(causes, "MAX_GROUPS", 1)
    groups = inbox.run(lambda s: causes.list_groups(s, who, EventFilter()))
    assert [(item.message, item.count) for item in groups] == [("newer", 3)]


def test_platform_view_lists_tenants_and_maintenance(inbox: AgentInbox) -> None:
    invited = inbox.run(
        lambda s: create_member(s, None, email="p@example.com", role=Role.PLATFORM_ADMIN)
    )
    who = inbox.run(lambda s: get_member_by_email(s, invited.email))
    tenants, token = inbox.run(lambda s: list_tenants(s, who, limit=100))
    (mine,) = [item for item in tenants if item.agents]
    assert (mine.projects, mine.services, token) == (2, 1, None)
    result = inbox.run(lambda s: load_system_status(s, who))
    assert [since for _, since in result.due] == [None] * 5
    server, revision = inbox.run(lambda s: database_report(s, who))
    assert server.product in ("SQLite", "MariaDB", "MySQL", "seekdb")
    assert revision is None or revision.isdigit()
