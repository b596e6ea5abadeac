"""Tests for the `max_pending` limits of agents and tenants."""

from __future__ import annotations

from functools import partial

import pytest
from sqlalchemy import update

from restante import models
from restante.cache import LRUCache
from restante.coordination.routing import list_candidates
from restante.errors import InboxFull
from restante.inbox.leasing.settle import Ack, Reject
from tests.restante.snapshot import unchanged
from tests.support.databases.plans import statements_of
from tests.support.factories import AgentInbox, Tenant, pass_time, set_rules

pytestmark = pytest.mark.usefixtures("stopped_clock")


def assert_inbox_full(inbox: AgentInbox, number: int = 1, **members: object) -> dict[str, object]:
    with unchanged(inbox.database), pytest.raises(InboxFull) as full:
        inbox.publish_many(inbox.publication(**members) for _ in range(number))
    return full.value.members


def test_publish_beyond_the_limit_names_the_full_inbox(inbox: AgentInbox, tenant: Tenant) -> None:
    other = tenant.agent()
    inbox.set_limits(max_pending=3)
    inbox.publish_many(inbox.publication() for _ in range(2))
    assert assert_inbox_full(inbox, 2) == {"recipients": [inbox.agent.public_id]}
    assert assert_inbox_full(inbox, 2, recipients=(other.id, inbox.id)) == {
        "recipients": [inbox.agent.public_id]
    }
    inbox.publish()
    assert assert_inbox_full(inbox) == {"recipients": [inbox.agent.public_id]}
    other.publish()


def test_waiting_and_delayed_events_count_as_pending(inbox: AgentInbox) -> None:
    inbox.set_limits(max_pending=3)
    inbox.publish(ordering_key="k")
    inbox.publish(ordering_key="k")
    inbox.publish()
    assert_inbox_full(inbox)
    inbox.release(inbox.take(limit=2)[1], delay=60)
    inbox.publish()  # the other is claimed
    assert_inbox_full(inbox)


def test_finished_events_free_capacity(inbox: AgentInbox) -> None:
    inbox.set_limits(max_pending=2)
    for end in ("ack", "reject", "cancel", "expire"):
        inbox.publish_many(inbox.publication(expires_in_seconds=60) for _ in range(2))
        assert_inbox_full(inbox)
        match end:
            case "ack":
                inbox.settle(*(Ack(e.id, e.generation) for e in inbox.take()))
            case "reject":
                inbox.settle(*(Reject(e.id, e.generation, "never") for e in inbox.take()))
            case "cancel":
                for event in inbox.take():
                    inbox.cancel(event.id)
                    inbox.release(event)
            case "expire":
                pass_time(inbox.database, 60)
                inbox.run_due()


def test_scheduled_event_is_counted_once_when_due(inbox: AgentInbox) -> None:
    inbox.set_limits(max_pending=2)
    inbox.publish(delay_seconds=5)
    pass_time(inbox.database, 5)
    inbox.run_due()
    inbox.publish()
    assert_inbox_full(inbox)


def test_released_events_count_as_pending_again(inbox: AgentInbox) -> None:
    """Releases can make the backlog larger than the last count."""
    inbox.set_limits(max_pending=3)
    inbox.publish_many(inbox.publication() for _ in range(3))
    held = inbox.take()
    inbox.publish_many(inbox.publication() for _ in range(2))
    for event in held:
        inbox.release(event)
    assert_inbox_full(inbox)


def test_default_limit_applies_when_the_agent_has_none(inbox: AgentInbox) -> None:
    set_rules(inbox.database, max_pending=2)
    inbox.publish_many(inbox.publication() for _ in range(2))
    assert_inbox_full(inbox)
    inbox.set_limits(max_pending=3)
    assert_inbox_full(inbox)  # An agent's limit cannot exceed the server's.
    set_rules(inbox.database, max_pending=10)
    inbox.publish()
    assert_inbox_full(inbox)


def test_tenant_limit_applies_across_agents(inbox: AgentInbox, tenant: Tenant) -> None:
    limit = update(models.accounts.Tenant).values(max_pending=3)
    inbox.run(lambda s: s.execute(limit))
    other = tenant.agent()
    inbox.publish()
    other.publish()
    assert assert_inbox_full(inbox, 2) == {"recipients": [], "tenant_max_pending": 3}
    inbox.publish()
    assert_inbox_full(inbox)
    inbox.ack(inbox.take_one())
    inbox.publish()


def limit_to(inbox: AgentInbox, owner: str, limit: int) -> None:
    """Set the limit of the agent or the tenant, in a process that remembers its counts."""
    inbox.database.context.pending_counts = LRUCache(100)
    if owner == "agent":
        inbox.set_limits(max_pending=limit)
    else:
        inbox.run(lambda s: s.execute(update(models.accounts.Tenant).values(max_pending=limit)))


@pytest.mark.parametrize("owner", ["agent", "tenant"])
def test_scheduled_events_have_a_limit_of_their_own(inbox: AgentInbox, owner: str) -> None:
    limit_to(inbox, owner, 2)
    scheduled = inbox.publish_many(inbox.publication(delay_seconds=60) for _ in range(2))
    assert_inbox_full(inbox, delay_seconds=60)
    inbox.publish_many(inbox.publication() for _ in range(2))
    assert_inbox_full(inbox)
    inbox.cancel(scheduled[0].event_id)
    inbox.publish(delay_seconds=60)
    assert_inbox_full(inbox, delay_seconds=60)


@pytest.mark.parametrize("owner", ["agent", "tenant"])
def test_batch_counts_each_event_against_its_own_limit(inbox: AgentInbox, owner: str) -> None:
    limit_to(inbox, owner, 2)
    inbox.publish_many(inbox.publication(delay_seconds=s) for s in (0, 60, 0, 60))
    assert_inbox_full(inbox)
    assert_inbox_full(inbox, delay_seconds=60)


@pytest.mark.parametrize("owner", ["agent", "tenant"])
@pytest.mark.parametrize("delay", [0, 60])
def test_publish_below_the_limit_does_not_count_the_backlog(
    inbox: AgentInbox, owner: str, delay: int
) -> None:
    limit_to(inbox, owner, 4)
    for _ in range(4):
        inbox.cancel(inbox.publish(delay_seconds=delay).event_id)
    inbox.publish(delay_seconds=delay)
    with statements_of(inbox.database.engine) as statements:
        for _ in range(3):
            inbox.publish(delay_seconds=delay)
    assert [s for s in statements if "count(" in s] == []
    assert_inbox_full(inbox, delay_seconds=delay)


@pytest.mark.parametrize("delay", [0, 60])
def test_tenant_limit_includes_what_other_processes_published(
    inbox: AgentInbox, delay: int
) -> None:
    limit_to(inbox, "tenant", 3)
    for _ in range(3):
        inbox.cancel(inbox.publish(delay_seconds=delay).event_id)
    inbox.publish(delay_seconds=delay)
    own, inbox.database.context.pending_counts = inbox.database.context.pending_counts, None
    other = inbox.tenant.agent()
    other.publish_many(other.publication(delay_seconds=delay) for _ in range(2))
    inbox.database.context.pending_counts = own
    assert_inbox_full(inbox, delay_seconds=delay)


def test_tenant_limit_includes_events_released_since_the_last_count(inbox: AgentInbox) -> None:
    limit_to(inbox, "tenant", 3)
    inbox.publish_many(inbox.publication() for _ in range(3))
    held = inbox.take()
    inbox.publish()
    for event in held:
        inbox.release(event)
    assert_inbox_full(inbox)


@pytest.mark.parametrize("owner", ["agent", "tenant"])
def test_short_delays_cannot_grow_the_backlog_beyond_twice_the_limit(
    inbox: AgentInbox, owner: str
) -> None:
    limit_to(inbox, owner, 3)
    for _ in range(2):
        inbox.publish_many(inbox.publication(delay_seconds=1) for _ in range(3))
        pass_time(inbox.database, 1)
        inbox.run_due()
    for _ in range(3):
        assert_inbox_full(inbox, delay_seconds=1)
        inbox.take_one()
    inbox.publish(delay_seconds=1)


@pytest.mark.parametrize("delay", [0, 60])
def test_full_project_neither_blocks_nor_slows_down_another(inbox: AgentInbox, delay: int) -> None:
    limit_to(inbox, "agent", 3)
    inbox.publish_many(inbox.publication(project=p, delay_seconds=delay) for p in "qqqp")
    inbox.publish(delay_seconds=delay)
    with statements_of(inbox.database.engine) as statements:
        inbox.publish(delay_seconds=delay)
    assert [s for s in statements if "count(" in s] == []
    for project in "pq":
        assert_inbox_full(inbox, project=project, delay_seconds=delay)


def test_routing_skips_an_agent_only_in_its_full_project(inbox: AgentInbox, tenant: Tenant) -> None:
    set_rules(inbox.database, max_pending=1)
    inbox.publish(project="q")
    for slug, why in (("p", None), ("q", "has a full inbox")):
        find = partial(
            list_candidates,
            tenant_id=tenant.id,
            slug=slug,
            project_id=tenant.projects[slug].id,
            capability=None,
            named=[inbox.id],
            tried=(),
        )
        assert [candidate.why for candidate in inbox.run(find)] == [why]


def test_tenant_limit_covers_all_projects_together(inbox: AgentInbox) -> None:
    limit_to(inbox, "tenant", 2)
    inbox.publish_many(inbox.publication(project=project) for project in "pq")
    assert assert_inbox_full(inbox) == {"recipients": [], "tenant_max_pending": 2}
