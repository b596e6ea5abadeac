"""Races between sign-ins and changes to members. A tenant always keeps an administrator."""

from __future__ import annotations

from typing import Any

import pytest

from restante.accounts.admin import AdminCaller
from restante.audit.entries import IN_PROCESS, Actor, ActorKind, AuditContext
from restante.errors import NotFound
from restante.members import sessions
from restante.members.accounts import create_member, get_member
from restante.members.links import LinkRejected, consume_link, create_link
from restante.members.manage import LastAdmin, disable_member, set_member_role
from restante.members.oidc_claims import OidcIdentity
from restante.members.oidc_users import sign_in_identity
from restante.models.members import LinkPurpose, LoginMethod, Member, MemberStatus, Role
from restante.models.types import not_null
from tests.databases.races.players import Player, stop_after
from tests.databases.races.verbs import Work
from tests.support.factories import Tenant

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


def test_two_sign_ins_of_one_member_do_not_deadlock(
    tenant: Tenant, monkeypatch: pytest.MonkeyPatch
) -> None:
    email = create_admin(tenant, "ann").email
    identity = OidcIdentity("https://id.example.com", "ann", email, email_verified=True)

    def sign_in(session: Any) -> object:
        return sign_in_identity(session, identity, groups=None, return_path="/", audit=IN_PROCESS)

    tenant.database.run(sign_in)
    with stop_after(monkeypatch, sessions, "begin_session") as stop:
        first = Player(tenant.database, sign_in)
        stop.wait_until_reached()
        second = Player(tenant.database, sign_in)
        second.wait_until_blocked()
    assert first.answer() != second.answer()
    assert (first.tries, second.tries) == (1, 1)


def test_link_does_not_sign_in_a_member_who_is_disabled_meanwhile(tenant: Tenant) -> None:
    ann, ben = create_admin(tenant, "ann"), create_admin(tenant, "ben")
    secret = tenant.database.run(lambda s: create_link(s, ben, LinkPurpose.INVITE))
    admin = Player(tenant.database, leaving(tenant, ann, ben, "disable"), holding=True)
    visitor = Player(tenant.database, lambda session: consume_link(session, secret))
    visitor.wait_until_blocked()
    admin.commit()
    assert isinstance(visitor.answer(), LinkRejected)
    assert tenant.database.run(lambda s: get_member(s, ben.id)).status is MemberStatus.DISABLED


def test_session_that_has_just_ended_gets_no_sudo_mode(tenant: Tenant) -> None:
    ann, run, method = create_admin(tenant, "ann"), tenant.database.run, LoginMethod.LINK
    token = run(lambda session: sessions.begin_session(session, ann, method=method))
    signed_in = not_null(run(lambda session: sessions.resume_session(session, token)))
    run(lambda session: sessions.end_session(session, token))
    with pytest.raises(NotFound):
        run(lambda session: sessions.enter_sudo_mode(session, signed_in, method=method))
