"""Add and read room posts. Each post is published to every member except its author.

Lock order: the recipients' inbox rows, then the room row, which guards the post numbers. Two posts
that reach the same inbox both wait for its row, so inbox order matches post order.
"""

from __future__ import annotations

import orjson
from sqlalchemy import insert, select, update
from sqlalchemy.orm import Session

from restante.coordination.rooms import get_room, lock_room, member_ids
from restante.errors import PayloadTooLarge, RecipientRefused, ValidationFailed
from restante.ids import Prefix, decode_id, encode_id, new_id
from restante.inbox.events.json_text import check_depth
from restante.inbox.events.page_size import fit_page, iter_sizes, stored_size
from restante.inbox.events.publication import Publication
from restante.inbox.publishing.publish import publish, write_events
from restante.models.accounts import PrincipalKind
from restante.models.coordination import Room, RoomMember, RoomPost
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import database_now
from restante.storage.loading import get_or_raise

EVENT_TYPE = "meeting_room_post"
MAX_FANOUT_BYTES = 32 * 1024 * 1024
"""The limit on a post's payload size multiplied by its number of recipients."""


def add_post(
    session: Session,
    author: Principal,
    room_id: bytes | None,
    content: bytes,
    *,
    max_bytes: int,
    causation_id: str | None = None,
) -> int:
    """Add a post, publish it to the members in the same transaction, and return its number.

    Members that were removed or have lost access to the project are skipped.

    `content` is the post as JSON. `max_bytes` is the size limit for the resulting event payload.
    `causation_id` is copied to the events. Beyond the project's `max_hops`, the post is still added,
    but its events start in quarantine.

    Raises:
        NotFound: The room does not exist, or the author may not post in it.
        PayloadTooLarge: The payload exceeds `max_bytes` or MAX_FANOUT_BYTES.
        ValidationFailed: The content is nested too deeply.
        InboxFull: A member's inbox is full.
    """
    target_room = get_room(session, author, room_id, ScopeAction.PUBLISH)
    post_id = new_id()
    payload = orjson.dumps(
        {
            "type": EVENT_TYPE,
            "room_id": encode_id(Prefix.ROOM, target_room.id),
            "post_id": encode_id(Prefix.POST, post_id),
            "author": author.public_id,
            "content": orjson.Fragment(content),
        }
    )
    recipients = [agent for agent in member_ids(session, target_room.id) if agent != author.id]
    if len(payload) > max_bytes:
        raise PayloadTooLarge(
            f"The post would create a payload of {len(payload)} bytes, and the limit is "
            f"{max_bytes}. Send less content.",
            pointer="/content",
            limit_bytes=max_bytes,
        )
    check_depth(payload, "/content", added_levels=1)
    if len(payload) * len(recipients) > MAX_FANOUT_BYTES:
        raise PayloadTooLarge(
            f"The post would send {len(payload)} bytes to each of {len(recipients)} members, and "
            f"the limit is {MAX_FANOUT_BYTES} bytes in total. Send less content.",
            limit_bytes=MAX_FANOUT_BYTES,
        )
    message = Publication(
        recipients=tuple(recipients),
        project=target_room.project.slug,
        type=EVENT_TYPE,
        payload=payload,
        causation_id=causation_id,
    )
    _publish_post(session, author, message)
    return _insert_post(session, target_room, post_id, author, content)


def read_post(session: Session, room_id: bytes, number: int) -> RoomPost:
    """Return a post without checking access. Raise NotFound if retention has deleted it."""
    query = select(RoomPost).where(RoomPost.room_id == room_id, RoomPost.number == number)
    return get_or_raise(session, query)


def list_posts(
    session: Session, reader: Principal, room_id: bytes | None, *, after: int, limit: int
) -> tuple[list[RoomPost], bool]:
    """Return up to `limit` posts or 4 MiB after a post number, and whether there are more.

    The request also marks the posts up to `after` as read by the member.

    Raises:
        NotFound: The room does not exist, or the reader may not read it.
        ValidationFailed: `after` is greater than the number of the last post.
    """
    target_room = get_room(session, reader, room_id, ScopeAction.READ)
    if after > target_room.last_number:
        raise ValidationFailed.at(
            "after",
            f"is {after}, but the room's last post is number {target_room.last_number}. Use that "
            "number or a lower one.",
        )
    number = RoomPost.number
    later = select(RoomPost).where(RoomPost.room_id == target_room.id, number > after)
    sizes = later.with_only_columns(number, stored_size(RoomPost.content))
    fitting = fit_page(iter_sizes(session, sizes, number, limit), lambda row: row.size)
    last = fitting[-1].number if fitting else after
    posts = list(session.scalars(later.where(number <= last).order_by(number)))
    following = later.with_only_columns(number).where(number > last).limit(1)
    has_more = session.execute(following).first() is not None
    if reader.kind is PrincipalKind.AGENT and after:
        own = update(RoomMember).filter_by(room_id=target_room.id, agent_id=reader.id)
        session.execute(own.where(RoomMember.read_number < after).values(read_number=after))
    return posts, has_more


def _publish_post(session: Session, author: Principal, message: Publication) -> None:
    """Publish a post to the members that can receive it."""
    while message.recipients:
        try:
            publish(session, author, [message], server_type=EVENT_TYPE)
        except RecipientRefused as error:
            gone = {decode_id(Prefix.AGENT, public_id) for public_id in error.members["recipients"]}
            message.recipients = tuple(agent for agent in message.recipients if agent not in gone)
        else:
            write_events(session)
            return


def _insert_post(
    session: Session, target_room: Room, post_id: bytes, author: Principal, content: bytes
) -> int:
    # This raises NotFound if the room was empty and has just been pruned.
    number = lock_room(session, target_room.id) + 1
    session.execute(update(Room).where(Room.room_id == target_room.id).values(last_number=number))
    session.execute(
        insert(RoomPost).values(
            room_id=target_room.id,
            number=number,
            post_id=post_id,
            author=author.public_id,
            content=content,
            created_at=database_now(session),
        )
    )
    return number
