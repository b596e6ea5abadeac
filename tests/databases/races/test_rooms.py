"""Room posts race with each other and with membership changes."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial

import pytest
from sqlalchemy.orm import Session

from restante.coordination.posts import add_post, list_posts
from restante.coordination.rooms import add_member, create_room, list_room_members, remove_member
from restante.ids import Prefix, encode_id
from tests.databases.races.players import at_once
from tests.support.factories import AgentInbox, Tenant

pytestmark = pytest.mark.servers_only

MAX_BYTES = 100_000


def make_room(*members: AgentInbox) -> bytes:
    ids = [m.id for m in members]
    return members[0].run(
        lambda s: create_room(s, members[0].agent, project="p", name="r", members=ids)
    )


def posts_in(inbox: AgentInbox) -> list[str]:
    """Return the IDs of the posts in an inbox, in sequence order."""
    return [json.loads(e)["payload"]["post_id"] for e in inbox.page(limit=1000).events]


def posting(inbox: AgentInbox, room_id: bytes) -> Callable[[Session], int]:
    return lambda s: add_post(s, inbox.agent, room_id, b'"x"', max_bytes=MAX_BYTES)


def test_concurrent_posts_have_the_same_order_in_every_inbox(tenant: Tenant) -> None:
    members = [tenant.agent("p") for _ in range(4)]
    room_id = make_room(*members)
    for n in range(5):
        numbers = at_once(tenant.database, [posting(inbox, room_id) for inbox in members])
        assert sorted(numbers) == [4 * n + k for k in (1, 2, 3, 4)]
    found, more = members[0].run(
        lambda s: list_posts(s, members[0].agent, room_id, after=0, limit=100)
    )
    assert ([post.number for post in found], more) == (list(range(1, 21)), False)
    for inbox in members:
        own = encode_id(Prefix.AGENT, inbox.id)
        others = [encode_id(Prefix.POST, p.post_id) for p in found if p.author != own]
        assert posts_in(inbox) == others


def test_membership_changes_do_not_lose_or_duplicate_posts(tenant: Tenant) -> None:
    one, two, guest = (tenant.agent("p") for _ in range(3))
    room_id = make_room(one, two)
    for n in range(6):
        verb = remove_member if n % 2 else add_member
        moved: Callable[[Session], object] = partial(
            verb, caller=two.agent, room_id=room_id, agent_id=guest.id
        )
        works = [posting(one, room_id), moved, posting(two, room_id)]
        outcomes = at_once(tenant.database, works)
        assert not [o for o in outcomes if isinstance(o, Exception)]
    assert {m.agent_id for m in one.run(lambda s: list_room_members(s, room_id))} == {
        one.id,
        two.id,
    }
    assert (len(posts_in(one)), len(posts_in(two))) == (6, 6)
    assert len(set(posts_in(guest))) == len(posts_in(guest)) <= 12


def test_opposite_fan_outs_do_not_deadlock(tenant: Tenant) -> None:
    """Two rooms list the same members in opposite order."""
    members = [tenant.agent("p") for _ in range(40)]
    rooms = [make_room(*members), make_room(*members[::-1])]
    authors = (members[0], members[-1])
    for _ in range(4):
        posts = [posting(who, room_id) for who in authors for room_id in rooms]
        outcomes = at_once(tenant.database, posts)
        assert not [o for o in outcomes if isinstance(o, Exception)]
    assert not tenant.database.retries
    assert {inbox.inbox_row().head for inbox in members[1:-1]} == {16}
    assert {inbox.inbox_row().head for inbox in authors} == {8}
