"""An ack and an erasure of the same event leave no result behind, in either order."""

from __future__ import annotations

from functools import partial

import pytest

from restante.erasure.events import erase
from restante.errors import StaleClaim
from restante.inbox.leasing.settle import Ack, settle_one
from tests.databases.races.players import Player
from tests.support.databases.markers import find_marker
from tests.support.factories import AgentInbox, Tenant

pytestmark = pytest.mark.servers_only


@pytest.mark.parametrize("ack_first", [True, False])
def test_result_of_a_concurrent_ack_is_not_left_in_a_report(
    inbox: AgentInbox, tenant: Tenant, *, ack_first: bool
) -> None:
    producer = tenant.agent()
    event = inbox.publish(
        producer=producer.agent, report=frozenset({"completed"}), ordering_key="k"
    )
    inbox.take_one()
    marker = f"result of {event.event_id.hex()}"
    ack = Ack(event.event_id, 1, f'"{marker}"'.encode())
    acking = partial(settle_one, agent=inbox.agent, settlement=ack)
    erasing = partial(erase, tenant_id=tenant.id, actor="test", event_ids=[event.event_id])
    first = Player(inbox.database, acking if ack_first else erasing, holding=True)
    second = Player(inbox.database, erasing if ack_first else acking)
    second.wait_until_blocked()
    first.commit()
    if ack_first:
        second.answer()
    else:
        with pytest.raises(StaleClaim):
            second.answer()
    assert len(producer.take()) == ack_first
    assert not find_marker(inbox.database, marker)
