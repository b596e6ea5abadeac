"""Tests for the `max_pending` limits of agents and tenants."""

from __future__ import annotations

from functools import partial

import pytest
from sqlalchemy import update

from restante.cache import LRUCache
from restante.coordination.routing import find_candidates
from restante.errors import InboxFull
from restante.inbox.leasing.settle import Ack, Reject
from restante.storage.tables.accounts import tenant as tenants
from testkit.factories import Mailbox, Tenant, pass_time, set_rules
from testkit.plans import statements_of
from tests.restante.snapshot import unchanged


def assert_inbox_full(mail: Mailbox, number: int = 1, **members: object) -> dict[str, object]:
    with unchanged(mail.database), pytest.raises(InboxFull) as full:
        mail.publish_many(mail.publication(**members) for _ in range(number))
    return full.value.members


def test_publish_beyond_the_limit_names_the_full_inbox(mail: Mailbox, tenant: Tenant) -> None:
    other = tenant.agent()
    mail.set_limits(max_pending=3)
    mail.publish_many(mail.publication() for _ in range(2))
    assert assert_inbox_full(mail, 2) == {"recipients": [mail.agent.public_id]}
    assert assert_inbox_full(mail, 2, recipients=(other.id, mail.id)) == {
        "recipients": [mail.agent.public_id]
    }
    mail.publish()
    assert assert_inbox_full(mail) == {"recipients": [mail.agent.public_id]}
    other.publish()


def test_waiting_and_delayed_events_count_as_pending(mail: Mailbox) -> None:
    mail.set_limits(max_pending=3)
    mail.publish(ordering_key="k")
    mail.publish(ordering_key="k")
    mail.publish()
    assert_inbox_full(mail)
    mail.release(mail.take(limit=2)[1], delay=60)
    mail.publish()  # the other is claimed
    assert_inbox_full(mail)


def test_finished_events_free_capacity(mail: Mailbox) -> None:
    mail.set_limits(max_pending=2)
    for end in ("ack", "reject", "cancel", "expire"):
        mail.publish_many(mail.publication(expires_in_seconds=60) for _ in range(2))
        assert_inbox_full(mail)
        match end:
            case "ack":
                mail.settle(*(Ack(e.id, e.generation) for e in mail.take()))
            case "reject":
                mail.settle(*(Reject(e.id, e.generation, "never") for e in mail.take()))
            case "cancel":
                for event in mail.take():
                    mail.cancel(event.id)
                    mail.release(event)
            case "expire":
                pass_time(mail.database, 60)
                mail.run_due()


def test_scheduled_event_is_counted_once_when_due(mail: Mailbox) -> None:
    mail.set_limits(max_pending=2)
    mail.publish(delay_seconds=5)
    pass_time(mail.database, 5)
    mail.run_due()
    mail.publish()
    assert_inbox_full(mail)


def test_released_events_count_as_pending_again(mail: Mailbox) -> None:
    """Releases can make the backlog larger than the last count."""
    mail.set_limits(max_pending=3)
    mail.publish_many(mail.publication() for _ in range(3))
    held = mail.take()
    mail.publish_many(mail.publication() for _ in range(2))
    for event in held:
        mail.release(event)
    assert_inbox_full(mail)


def test_default_limit_applies_when_the_agent_has_none(mail: Mailbox) -> None:
    set_rules(mail.database, max_pending=2)
    mail.publish_many(mail.publication() for _ in range(2))
    assert_inbox_full(mail)
    mail.set_limits(max_pending=3)
    assert_inbox_full(mail)  # An agent's limit cannot exceed the server's.
    set_rules(mail.database, max_pending=10)
    mail.publish()
    assert_inbox_full(mail)


def test_tenant_limit_applies_across_agents(mail: Mailbox, tenant: Tenant) -> None:
    limit = update(tenants).values(max_pending=3)
    mail.run(lambda s: s.execute(limit))
    other = tenant.agent()
    mail.publish()
    other.publish()
    assert assert_inbox_full(mail, 2) == {"recipients": [], "tenant_max_pending": 3}
    mail.publish()
    assert_inbox_full(mail)
    mail.ack(mail.take_one())
    mail.publish()


def limit_to(mail: Mailbox, owner: str, limit: int) -> None:
    """Set the limit of the agent or the tenant, in a process that remembers its counts."""
    mail.database.context.pending_counts = LRUCache(100)
    if owner == "agent":
        mail.set_limits(max_pending=limit)
    else:
        mail.run(lambda s: s.execute(update(tenants).values(max_pending=limit)))


@pytest.mark.parametrize("owner", ["agent", "tenant"])
def test_scheduled_events_have_a_limit_of_their_own(mail: Mailbox, owner: str) -> None:
    limit_to(mail, owner, 2)
    scheduled = mail.publish_many(mail.publication(delay_seconds=60) for _ in range(2))
    assert_inbox_full(mail, delay_seconds=60)
    mail.publish_many(mail.publication() for _ in range(2))
    assert_inbox_full(mail)
    mail.cancel(scheduled[0].event_id)
    mail.publish(delay_seconds=60)
    assert_inbox_full(mail, delay_seconds=60)


@pytest.mark.parametrize("owner", ["agent", "tenant"])
def test_batch_counts_each_event_against_its_own_limit(mail: Mailbox, owner: str) -> None:
    limit_to(mail, owner, 2)
    mail.publish_many(mail.publication(delay_seconds=s) for s in (0, 60, 0, 60))
    assert_inbox_full(mail)
    assert_inbox_full(mail, delay_seconds=60)


@pytest.mark.parametrize("owner", ["agent", "tenant"])
@pytest.mark.parametrize("delay", [0, 60])
def test_publish_below_the_limit_does_not_count_the_backlog(
    mail: Mailbox, owner: str, delay: int
) -> None:
    limit_to(mail, owner, 4)
    for _ in range(4):
        mail.cancel(mail.publish(delay_seconds=delay).event_id)
    mail.publish(delay_seconds=delay)
    with statements_of(mail.database.engine) as statements:
        for _ in range(3):
            mail.publish(delay_seconds=delay)
    assert [s for s in statements if "count(" in s] == []
    assert_inbox_full(mail, delay_seconds=delay)


@pytest.mark.parametrize("delay", [0, 60])
def test_tenant_limit_includes_what_other_processes_published(mail: Mailbox, delay: int) -> None:
    limit_to(mail, "tenant", 3)
    for _ in range(3):
        mail.cancel(mail.publish(delay_seconds=delay).event_id)
    mail.publish(delay_seconds=delay)
    own, mail.database.context.pending_counts = mail.database.context.pending_counts, None
    other = mail.tenant.agent()
    other.publish_many(other.publication(delay_seconds=delay) for _ in range(2))
    mail.database.context.pending_counts = own
    assert_inbox_full(mail, delay_seconds=delay)


def test_tenant_limit_includes_events_released_since_the_last_count(mail: Mailbox) -> None:
    limit_to(mail, "tenant", 3)
    mail.publish_many(mail.publication() for _ in range(3))
    held = mail.take()
    mail.publish()
    for event in held:
        mail.release(event)
    assert_inbox_full(mail)


@pytest.mark.parametrize("owner", ["agent", "tenant"])
def test_short_delays_cannot_grow_the_backlog_beyond_twice_the_limit(
    mail: Mailbox, owner: str
) -> None:
    limit_to(mail, owner, 3)
    for _ in range(2):
        mail.publish_many(mail.publication(delay_seconds=1) for _ in range(3))
        pass_time(mail.database, 1)
        mail.run_due()
    for _ in range(3):
        assert_inbox_full(mail, delay_seconds=1)
        mail.take_one()
    mail.publish(delay_seconds=1)


@pytest.mark.parametrize("delay", [0, 60])
def test_full_project_neither_blocks_nor_slows_down_another(mail: Mailbox, delay: int) -> None:
    limit_to(mail, "agent", 3)
    mail.publish_many(mail.publication(project=p, delay_seconds=delay) for p in "qqqp")
    mail.publish(delay_seconds=delay)
    with statements_of(mail.database.engine) as statements:
        mail.publish(delay_seconds=delay)
    assert [s for s in statements if "count(" in s] == []
    for project in "pq":
        assert_inbox_full(mail, project=project, delay_seconds=delay)


def test_routing_skips_an_agent_only_in_its_full_project(mail: Mailbox, tenant: Tenant) -> None:
    set_rules(mail.database, max_pending=1)
    mail.publish(project="q")
    for slug, why in (("p", None), ("q", "has a full inbox")):
        find = partial(
            find_candidates,
            tenant_id=tenant.id,
            slug=slug,
            project_id=tenant.projects[slug].id,
            capability=None,
            named=[mail.id],
            tried=(),
        )
        assert [candidate.why for candidate in mail.run(find)] == [why]


def test_tenant_limit_covers_all_projects_together(mail: Mailbox) -> None:
    limit_to(mail, "tenant", 2)
    mail.publish_many(mail.publication(project=project) for project in "pq")
    assert assert_inbox_full(mail) == {"recipients": [], "tenant_max_pending": 2}
