"""The question inbox of the member who approved a login."""

from __future__ import annotations

from functools import partial

import pytest

from restante.members.accounts import change_role, deactivate_member
from restante.models.members import Member, Role
from tests.blueprints.console.support.browser import make_member, signed_in
from tests.blueprints.console.support.logins import log_in_new_agent
from tests.blueprints.console.support.questions import (
    ask,
    find_inbox,
    reply,
    request_question_inbox,
)
from tests.blueprints.support.administration import change
from tests.support.world import Caller, World, verbs


@pytest.fixture
def member(world: World) -> Member:
    return make_member(world, role=Role.TENANT_ADMIN)


def test_new_login_asks_only_its_approver(world: World, member: Member) -> None:
    agent = log_in_new_agent(world, member)
    inbox = find_inbox(agent)
    event_id = ask(agent, inbox)
    colleague = make_member(world, role=Role.TENANT_ADMIN, email="colleague@example.com")
    assert find_inbox(log_in_new_agent(world, colleague, "other")).id != inbox.id
    assert reply(signed_in(world, colleague), event_id).status_code == 403
    assert agent.post(f"agents/{inbox.id}/inbox/claim", {}).status_code == 404
    assert member.email not in agent.get("agents").text
    reply(signed_in(world, member), event_id)
    assert agent.get(f"events/{event_id}").json["answered_by"]["email"] == member.email


def test_one_inbox_serves_only_the_projects_that_have_asked(world: World, member: Member) -> None:
    inbox = find_inbox(log_in_new_agent(world, member))
    second = log_in_new_agent(world, member, "second", project="", new_project="later")
    assert inbox.id not in second.get("agents").text
    assert request_question_inbox(second) == {
        "agent_id": inbox.id,
        "projects": ["later"],
        "reason": None,
    }
    ask(second, inbox, project="later")


def test_agent_with_a_secret_is_told_to_log_in(world: World) -> None:
    found = request_question_inbox(world.agent("acme", "worker", verbs("main")))
    assert found["agent_id"] is None
    assert "restante-agent login" in found["reason"]


@pytest.mark.parametrize("has_left", [True, False])
def test_former_admin_is_not_asked(world: World, member: Member, *, has_left: bool) -> None:
    agent = log_in_new_agent(world, member)
    request_question_inbox(agent)
    leave = partial(deactivate_member, tenant_id=member.tenant_id, member_id=member.id)
    demote = partial(change_role, account=member, role=Role.OPERATOR)
    world.state.database.run(leave if has_left else demote)
    assert (
        "no longer a tenant admin. Run `restante-agent login`"
        in request_question_inbox(agent)["reason"]
    )


def test_agent_cannot_undo_changes_to_the_inbox(
    world: World, member: Member, admin: Caller
) -> None:
    agent = log_in_new_agent(world, member)
    inbox = find_inbox(agent)
    change(admin, inbox, answered_by=[])
    assert 'add the member to "Answered by"' in request_question_inbox(agent)["reason"]
    admin.post(f"admin/agents/{inbox.id}/disable")
    assert "to enable it" in request_question_inbox(agent)["reason"]


def test_removed_inbox_is_replaced(world: World, member: Member, admin: Caller) -> None:
    agent = log_in_new_agent(world, member)
    removed = find_inbox(agent)
    admin.post(f"admin/agents/{removed.id}/remove")
    assert find_inbox(agent).id == find_inbox(agent).id != removed.id
    ask(agent, find_inbox(agent))
