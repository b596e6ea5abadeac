"""Check members for new questions and alerts, and send their messages.

A channel's `due_at` is both its schedule and its lease. A check moves it under a row lock, so only
one process sends a message. Items count as reported only after the receiver has accepted them. A
crash can therefore repeat a message, but cannot lose one.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta
from functools import partial
from typing import NamedTuple

import orjson
from sqlalchemy import select, update
from sqlalchemy.orm import Session

from restante.auth.rate_limits import limit_attempts
from restante.egress.client import Egress
from restante.errors import NotFound
from restante.member_notifications import channels, messages
from restante.member_notifications.history import MessageHistory
from restante.member_notifications.items import list_alert_items, list_question_items
from restante.members.accounts import get_member, list_members_where
from restante.models.members import Member, MemberChannel, Role
from restante.reporting.alerts.alert import Problem
from restante.reporting.stats.snapshot import DepthSnapshot
from restante.storage.clock import database_now, to_unix_time
from restante.storage.tenant_status import not_suspended
from restante.storage.transaction import Database

CHECK_INTERVAL = timedelta(seconds=10)
QUIET_PERIOD = timedelta(seconds=5)
"""A burst has ended when no new item has appeared for this long."""
ALERT_INTERVAL = timedelta(minutes=1)
"""How long a tenant's alerts are reused for all members with the same role."""
MESSAGE_INTERVAL = timedelta(minutes=1)
MAX_BACKOFF = timedelta(minutes=15)
TESTS_PER_MINUTE = 3


class Attempt(NamedTuple):
    """A message that this process must send at once."""

    member: Member
    channel: MemberChannel
    message: messages.Message


class MemberNotifier:
    """Sends members' notifications. Its methods run their own transactions.

    Call `check` from one thread only. `send` may run in many.
    """

    def __init__(
        self, database: Database, egress: Egress, secret_keys: Sequence[str], public_url: str
    ) -> None:
        self.database = database
        self.depths = DepthSnapshot()
        """The sampler keeps this up to date, so that alerts need not count every inbox."""
        self._post = partial(messages.post_message, egress, secret_keys=secret_keys)
        self._public_url = public_url
        self._alerts: dict[tuple[bytes | None, Role], tuple[datetime, list[Problem]]] = {}

    def list_due(self, limit: int) -> list[Member]:
        """Return the members whose check is most overdue, and drop outdated alerts."""

        def load(session: Session) -> list[Member]:
            now, due_at = database_now(session), MemberChannel.due_at
            self._alerts = {
                key: entry
                for key, entry in self._alerts.items()
                if abs(now - entry[0]) < ALERT_INTERVAL
            }
            due = select(MemberChannel.member_id).order_by(due_at).limit(limit)
            ids = session.scalars(due.where(due_at <= now, not_suspended(MemberChannel))).all()
            return list_members_where(session, Member.member_id.in_(ids))

        return self.database.run(load)

    def check(self, member: Member) -> Attempt | None:
        """Look for new items, and return the message if it is time to send one."""
        key = (member.tenant_id, member.role)
        if key not in self._alerts:
            self._alerts[key] = self.database.run(
                lambda s: (database_now(s), list_alert_items(s, member, self.depths))
            )
        return self.database.run(lambda session: self._check(session, member, self._alerts[key][1]))

    def postpone(self, member: Member) -> None:
        """Delay a check that has failed, so that it does not stay ahead of all others."""

        def move(session: Session) -> None:
            now, own = (
                database_now(session),
                update(MemberChannel).filter_by(member_id=member.id),
            )
            is_due = MemberChannel.due_at <= now
            session.execute(own.where(is_due).values(due_at=now + MESSAGE_INTERVAL))

        self.database.run(move)

    def send(self, attempt: Attempt) -> None:
        """Post a message and record the result."""
        error = self._post(*attempt)
        self.database.run(lambda session: _record_attempt(session, attempt.channel, error))

    def send_test(self, member: Member) -> tuple[MemberChannel, str | None]:
        """Post a test message. Return the channel and the error, for `record_test`.

        Raises:
            NotFound: The member's notifications are off.
            RateLimited: The member has sent too many tests.
        """

        def prepare(session: Session) -> MemberChannel:
            if (channel := channels.find_channel(session, member.id)) is None:
                raise NotFound("Your notifications are off. Save a URL first.")
            limit_attempts(session, f"notification-test:{member.public_id}", limit=TESTS_PER_MINUTE)
            return channel

        channel = self.database.run(prepare)
        return channel, self._post(
            member, channel, messages.build_test_message(member, self._public_url)
        )

    def _check(self, session: Session, member: Member, alerts: list[Problem]) -> Attempt | None:
        channel, now = channels.find_channel(session, member.id, lock=True), database_now(session)
        if channel is None or channel.due_at > now:
            return None
        questions, history = (
            list_question_items(session, member, now),
            MessageHistory.parse(channel.history),
        )
        is_ready = history.observe(questions, alerts, to_unix_time(now))
        is_ready = is_ready and not get_member(session, member.id).is_locked_out
        channel.history = orjson.dumps(history)
        if not is_ready:
            channel.due_at = now + (QUIET_PERIOD if history.pending else CHECK_INTERVAL)
            return None
        channel.attempted_at, channel.due_at = now, now + channels.ATTEMPT_TIMEOUT
        items = questions + alerts
        message = messages.build_message(member, items, set(history.pending), self._public_url)
        return Attempt(member, channel, message)


def record_test(session: Session, tested: MemberChannel, error: str | None) -> None:
    """Store the result of a test. A success ends the backoff of earlier failures."""
    channel, now = (
        channels.find_channel(session, tested.member_id, lock=True),
        database_now(session),
    )
    if channel is None or channel.saved_at != tested.saved_at:
        return
    channel.result_at, channel.error = now, error
    if error is None and channel.failures:
        channel.failures, channel.due_at = 0, channels.compute_earliest_attempt(channel, now)
    session.flush()


def _record_attempt(session: Session, used: MemberChannel, error: str | None) -> None:
    channel, now = channels.find_channel(session, used.member_id, lock=True), database_now(session)
    if channel is None or (channel.saved_at, channel.due_at) != (used.saved_at, used.due_at):
        return  # The member has changed the URL, or another process has taken over.
    channel.result_at, channel.error = now, error
    if error is None:
        history = MessageHistory.parse(channel.history)
        history.mark_reported(to_unix_time(now))
        channel.history = orjson.dumps(history)
        channel.failures, channel.due_at = 0, now + MESSAGE_INTERVAL
    else:
        backoff = min(MESSAGE_INTERVAL * 2 ** min(channel.failures, 10), MAX_BACKOFF)
        channel.failures, channel.due_at = channel.failures + 1, now + backoff
