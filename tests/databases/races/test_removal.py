"""Check that no event reaches an agent's inbox after the job that cancels its events has run."""

from __future__ import annotations

import pytest
from sqlalchemy.orm import Session

from restante.errors import RecipientRefused
from restante.inbox.leasing.settle import Reject, settle_one
from restante.inbox.publishing.publish import publish, write_events
from restante.lifecycle import State
from restante.storage.transaction import is_retry
from tests.databases.races.players import Player
from tests.restante.coordination.assignments import assign, load_assignment, remove_agent
from tests.restante.quarantine.factories import work_off
from tests.support.factories import AgentInbox, Tenant

pytestmark = pytest.mark.servers_only


def test_publish_that_checked_its_recipient_before_the_removal_is_refused(
    inbox: AgentInbox,
) -> None:
    def publish_slowly(session: Session) -> None:
        publish(session, inbox.tenant.service, [inbox.publication()])
        remove_agent(inbox)

    with pytest.raises(RecipientRefused):
        inbox.run(publish_slowly)
    assert inbox.inbox_row().head == 0


def test_removal_waits_for_a_publisher_and_cancels_its_event(inbox: AgentInbox) -> None:
    def publish_now(session: Session) -> bytes:
        (published,) = publish(session, inbox.tenant.service, [inbox.publication()])
        write_events(session)
        return published.event_id

    publisher = Player(inbox.database, publish_now, holding=True)
    remover = Player(inbox.database, inbox.removing())
    remover.wait_until_blocked()
    event_id = publisher.commit()
    remover.answer()
    work_off(inbox)
    assert inbox.state(event_id) is State.CANCELLED


def test_assignment_skips_a_candidate_that_is_removed_while_it_is_rerouted(tenant: Tenant) -> None:
    first, second, third = (tenant.agent() for _ in range(3))
    assign(tenant, first, second, third)
    event = first.take_one()

    def reject_slowly(session: Session) -> None:
        settle_one(session, first.agent, Reject(event.id, event.generation, "no"))
        if not is_retry(session):
            remove_agent(second)

    first.run(reject_slowly)
    assert load_assignment(tenant).event_id == third.take_one().id
