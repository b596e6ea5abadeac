"""Test the console's lists of events, assignments, rooms and failure causes."""

from __future__ import annotations

from restante.accounts.operators import Administrator, find_operator, invite_operator
from restante.accounts.tenants import list_tenants
from restante.audit.entries import Actor, ActorKind, AuditContext
from restante.coordination.assignments import AssignmentRequest, AssignmentState, assign
from restante.coordination.posts import add_post
from restante.coordination.rooms import create_room
from restante.lifecycle import Status
from restante.operations.status import database_report, load_system_status
from restante.permissions.roles import Role
from restante.quarantine import causes, listing
from restante.quarantine.causes import load_trends
from restante.quarantine.selection import FailureFilter
from restante.reporting import assignments, rooms
from restante.reporting.event_filter import EventFilter
from restante.reporting.event_search import list_tenant_events
from testkit.factories import Mailbox, make_tenant, pass_time
from tests.restante.quarantine.factories import poison

BY = AuditContext(Actor(ActorKind.OPERATOR, "opr_1"))


def operator(tenant_id: bytes) -> Administrator:
    return Administrator(tenant_id, BY, role=Role.OPERATOR)


def test_events_across_inboxes_are_paged_newest_first(mail: Mailbox) -> None:
    other = mail.tenant.agent()
    ids = [to.publish(type=f"t{n % 3}").event_id for n in range(4) for to in (mail, other)]
    make_tenant(mail.database).agent().publish()
    who = operator(mail.tenant.id)
    seen: list[int | None] = []
    token = None
    for _ in range(10):

        def page(session, token=token):
            return list_tenant_events(session, who, EventFilter(), limit=3, token=token)

        found = mail.run(page)
        seen += [item.sequence_number for item in found.events]
        token = found.next_page_token
        if token is None:
            break
    assert seen == [4, 4, 3, 3, 2, 2, 1, 1]
    assert len(ids) == 8
    narrow = EventFilter(recipient_id=mail.id, type="t0", status=Status.PENDING)
    found = mail.run(lambda s: list_tenant_events(s, who, narrow, limit=10))
    assert [item.sequence_number for item in found.events] == [4, 1]
    absent = EventFilter(recipient_id=bytes(16))
    assert mail.run(lambda s: list_tenant_events(s, who, absent, limit=10)).events == []


def test_assignments_are_sorted_by_state_then_newest(mail: Mailbox) -> None:
    service = mail.tenant.service
    for capability in ("none", None, "none", None):
        work = AssignmentRequest(project="p", payload=b"{}", capability=capability, candidates=None)
        mail.run(lambda s, work=work: assign(s, service, work))
    who, states, token = operator(mail.tenant.id), [], None
    for _ in range(4):

        def page(session, token=token):
            return assignments.list_assignments(session, who, limit=3, token=token)

        found, token = mail.run(page)
        states += [item.state for item in found]
        if token is None:
            break
    assert states == [AssignmentState.UNROUTABLE] * 2 + [AssignmentState.ASSIGNED] * 2
    assert mail.run(lambda s: assignments.count_unroutable(s, who)) == 2
    stranger = operator(make_tenant(mail.database).id)
    assert mail.run(lambda s: assignments.list_assignments(s, stranger, limit=3)) == ([], None)


def test_room_posts_show_contents_only_after_the_room_is_opened(mail: Mailbox) -> None:
    agent = mail.agent
    room_id = mail.run(lambda s: create_room(s, agent, project="p", name="r", members=[mail.id]))
    for number in range(3):
        content = f'"{number}"'.encode()
        mail.run(lambda s, c=content: add_post(s, agent, room_id, c, max_bytes=1000))
    who = operator(mail.tenant.id)
    (line,), token = mail.run(lambda s: rooms.list_rooms(s, who, limit=5))
    assert (line.members, line.room.last_number, token) == (1, 3, None)
    assert line.posted_at is not None
    posts = mail.run(lambda s: rooms.list_room_posts(s, who, line.room, before=3, limit=5))
    assert [(post.number, post.size, post.content) for post in posts] == [
        (1, 3, None),
        (2, 3, None),
    ]
    token = mail.run(lambda s: rooms.open_room(s, who, line.room))
    (latest,) = mail.run(
        lambda s: rooms.list_room_posts(s, who, line.room, before=None, limit=1, access_token=token)
    )
    assert (latest.number, latest.content.read()) == (3, b'"2"')


def test_causes_come_from_the_latest_events(mail: Mailbox, monkeypatch) -> None:
    poison(mail, 2, message="older")
    poison(mail, 3, message="newer")
    who = operator(mail.tenant.id)
    groups = mail.run(lambda s: causes.list_groups(s, who, FailureFilter()))
    assert [(item.message, item.count) for item in groups] == [("newer", 3), ("older", 2)]
    signature = groups[0].failure_signature
    assert mail.run(lambda s: listing.count_by_cause(s, who, signature)) == 3
    result = mail.run(lambda s: load_trends(s, who, FailureFilter(), [signature]))
    before = list(result[signature].hours)
    assert (len(before), sum(before), result[signature].truncated) == (24, 3, False)
    pass_time(mail.database, 3 * 3600)
    after = list(
        mail.run(lambda s: load_trends(s, who, FailureFilter(), [signature]))[signature].hours
    )
    # one more if a new hour has just begun
    assert after in (before[3:] + [0] * 3, before[4:] + [0] * 4)
    monkeypatch.setattr(causes, "SCAN_LIMIT", 2)
    result = mail.run(lambda s: load_trends(s, who, FailureFilter(), [signature]))
    assert (sum(result[signature].hours), result[signature].truncated) == (2, True)
    assert len(result[signature].hours) < 24  # limited to the rows scanned
    mine = FailureFilter(recipient_id=mail.id)
    monkeypatch.setattr(causes, "SCAN_LIMIT", 4)
    groups = mail.run(lambda s: causes.list_groups(s, who, mine))
    assert [(item.message, item.count) for item in groups] == [("newer", 3), ("older", 1)]
    groups = mail.run(lambda s: causes.list_groups(s, who, FailureFilter()))
    assert [(item.message, item.count) for item in groups] == [("newer", 3), ("older", 2)]
    monkeypatch.setattr(causes, "MAX_GROUPS", 1)
    groups = mail.run(lambda s: causes.list_groups(s, who, FailureFilter()))
    assert [(item.message, item.count) for item in groups] == [("newer", 3)]


def test_platform_view_lists_tenants_and_maintenance(mail: Mailbox) -> None:
    invited = mail.run(
        lambda s: invite_operator(s, None, email="p@example.com", role=Role.PLATFORM_ADMIN)
    )
    who = mail.run(lambda s: find_operator(s, invited.email))
    tenants, token = mail.run(lambda s: list_tenants(s, who, limit=100))
    (mine,) = [item for item in tenants if item.agents]
    assert (mine.projects, mine.services, token) == (2, 1, None)
    result = mail.run(lambda s: load_system_status(s, who))
    assert [since for _, since in result.due] == [None] * 5
    server, revision = mail.run(lambda s: database_report(s, who))
    assert server.product in ("SQLite", "MariaDB", "MySQL")
    assert revision is None or revision.isdigit()
