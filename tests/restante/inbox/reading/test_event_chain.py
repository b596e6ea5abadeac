"""The chain of an event's parents shows only events that its senders have received."""

from __future__ import annotations

import pytest

from restante.inbox.publishing.publish import publish
from restante.inbox.reading.event_chain import load_chain
from tests.support.factories import AgentInbox, make_tenant, pass_time


@pytest.mark.parametrize("owner", ["sender", "other agent", "other tenant"])
def test_archived_event_leads_only_to_a_cause_in_its_senders_inbox(
    inbox: AgentInbox, owner: str
) -> None:
    tenant, recipient = inbox.tenant, inbox.tenant.agent()
    owners = {
        "sender": inbox,
        "other agent": tenant.agent(),
        "other tenant": make_tenant(inbox.database).agent(),
    }
    settled, cause = inbox.publish(), owners[owner].publish()
    message = recipient.publication(causation_id=cause.public_id)
    (sent,) = inbox.deliver(
        lambda s: publish(s, inbox.agent, [message], settled=[settled.event_id])
    )
    pass_time(inbox.database, days=31)
    assert recipient.retain() == 1  # The archive keeps only the cause that the sender has named.

    chain = inbox.run(lambda s: load_chain(s, tenant.admin, sent.event_id, limit=5))

    assert chain[0].hops == 1
    assert [entry.event_id for entry in chain[1:]] == (
        [cause.public_id] if owner == "sender" else []
    )
