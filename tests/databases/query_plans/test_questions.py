"""The question badge and list read a bounded number of rows, however long the queues are."""

from __future__ import annotations

from functools import partial

import pytest

from restante.accounts.admin import AdminCaller
from restante.audit.entries import IN_PROCESS
from restante.members.accounts import create_member
from restante.models.members import Role
from restante.questions import listing
from restante.questions.answerers import set_answerers
from tests.support.databases.per_worker import TestDatabase
from tests.support.databases.plans import cost_of
from tests.support.factories import make_tenant

pytestmark = [pytest.mark.slow, pytest.mark.servers_only]


def test_open_questions_are_found_without_reading_whole_queues(database: TestDatabase) -> None:
    tenant = make_tenant(database)
    questions, other = tenant.agent(), tenant.agent()
    invite = partial(create_member, tenant_id=tenant.id, role=Role.OPERATOR)
    person, bystander = (database.run(partial(invite, email=f"{n}@example.com")) for n in "ab")
    admin = AdminCaller(tenant.id, IN_PROCESS, role=Role.TENANT_ADMIN, sudo=True)
    database.run(lambda s: set_answerers(s, admin, questions.agent.public_id, [person.email]))
    for inbox in (questions, other) * 2:
        inbox.publish_many([inbox.publication()] * 1_000)
    inboxes = database.run(lambda s: listing.list_inboxes(s, person))

    assert cost_of(database, lambda s: listing.count_open(s, bystander)).rows < 20
    assert cost_of(database, lambda s: listing.count_open(s, person)).rows < 4 * listing.COUNT_CAP
    queue = cost_of(database, lambda s: listing.list_queue(s, person, inboxes))
    assert queue.rows < 3 * listing.MAX_PER_INBOX
