"""Concurrent changes cannot remove a tenant's last administrator."""

from __future__ import annotations

from typing import Any

import pytest

from restante.accounts.admin import AdminCaller
from restante.audit.entries import Actor, ActorKind, AuditContext
from restante.members.accounts import create_member, get_member
from restante.members.links import consume_link, create_link
from restante.members.manage import LastAdmin, disable_member, set_member_role
from restante.models.members import LinkPurpose, Member, MemberStatus, Role
from testkit.factories import Tenant
from tests.races.players import Player
from tests.races.verbs import Work

pytestmark = pytest.mark.servers_only


def create_admin(tenant: Tenant, name: str) -> Member:
    """Create an active tenant administrator."""

    def make(session: Any) -> Member:
        invited = create_member(
            session, tenant.id, email=f"{name}@example.com", role=Role.TENANT_ADMIN
        )
        consume_link(session, create_link(session, invited, LinkPurpose.INVITE))
        return get_member(session, invited.id)

    return tenant.database.run(make)


def leaving(tenant: Tenant, who: Member, whom: Member, verb: str) -> Work:
    by = AuditContext(Actor(ActorKind.MEMBER, who.public_id))
    admin = AdminCaller(tenant.id, by, role=Role.TENANT_ADMIN, sudo=True)
    if verb == "disable":
        return lambda session: disable_member(session, admin, whom.public_id)
    return lambda session: set_member_role(session, admin, whom.public_id, "operator")


@pytest.mark.parametrize("verb", ["disable", "demote"])
@pytest.mark.parametrize("each_other", [True, False])
def test_one_admin_remains(tenant: Tenant, verb: str, each_other: bool) -> None:  # noqa: FBT001 - parametrized
    ann, ben = create_admin(tenant, "ann"), create_admin(tenant, "ben")
    targets = (ben, ann) if each_other else (ann, ben)
    first = Player(tenant.database, leaving(tenant, ann, targets[0], verb), holding=True)
    second = Player(tenant.database, leaving(tenant, ben, targets[1], "disable"))
    second.wait_until_blocked()
    first.commit()
    with pytest.raises(LastAdmin):
        second.answer()
    now = [tenant.database.run(lambda s, o=o: get_member(s, o.id)) for o in (ann, ben)]
    able = [o.role is Role.TENANT_ADMIN and o.status is MemberStatus.ACTIVE for o in now]
    assert sum(able) == 1
