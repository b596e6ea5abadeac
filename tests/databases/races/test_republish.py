"""Two concurrent requests to republish an event publish it once."""

from __future__ import annotations

from functools import partial

import pytest

from restante.accounts.admin import AdminCaller
from restante.audit.entries import IN_PROCESS
from restante.errors import RepublishRefused
from restante.models.members import Role
from restante.quarantine.republish import republish
from tests.databases.races.players import Player
from tests.support.factories import AgentInbox, pass_time

pytestmark = pytest.mark.servers_only


def test_second_republish_waits_and_is_refused(inbox: AgentInbox) -> None:
    event = inbox.publish().event_id
    pass_time(inbox.database, days=31)
    inbox.retain()
    member = AdminCaller(inbox.tenant.id, IN_PROCESS, role=Role.OPERATOR)
    work = partial(republish, admin=member, event_id=event, reason="again")
    first = Player(inbox.database, work, holding=True)
    second = Player(inbox.database, work)
    second.wait_until_blocked()
    made = first.commit()
    with pytest.raises(RepublishRefused) as refused:
        second.answer()
    assert refused.value.members["republished_as"] == made.event_id
    assert [e.json["event_id"] for e in inbox.take()] == [made.event_id]
