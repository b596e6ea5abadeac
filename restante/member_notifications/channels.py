"""Store the URL and the token with which a member is notified."""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import datetime, timedelta

import orjson
from sqlalchemy import delete, select
from sqlalchemy.orm import Session

from restante.audit.chain import record
from restante.audit.entries import IN_PROCESS, Action, AuditContext
from restante.crypto import Encryptor
from restante.egress.errors import BlockReason, EgressRefused
from restante.egress.policy import Policy, Purpose, check_url
from restante.egress.url import parse_url
from restante.errors import ValidationFailed
from restante.members.accounts import lock_member
from restante.models.members import Member, MemberChannel, MessageFormat
from restante.storage.clock import database_now
from restante.storage.loading import change_rows

ENCRYPTION_PURPOSE = "member-channel"
MAX_TOKEN_LENGTH = 1_024
ATTEMPT_TIMEOUT = timedelta(seconds=75)
"""The wait after an attempt with an unknown result: its longest duration, plus a minute."""
ALLOW_HINT = (
    "For a private address or an unusual port, the server's administrator must add the host and "
    "port to RESTANTE_EGRESS_ALLOW"
)


def decrypt_destination(channel: MemberChannel, secret_keys: Sequence[str]) -> tuple[str, str]:
    """Return the URL and the token, which may be empty. Raises DecryptionFailed."""
    encryptor = Encryptor(secret_keys, ENCRYPTION_PURPOSE)
    url, token = orjson.loads(
        encryptor.decrypt(channel.destination_encrypted, channel.member_id.hex())
    )
    return url, token


def find_channel(session: Session, member_id: bytes, *, lock: bool = False) -> MemberChannel | None:
    """Return a member's channel, or None if notifications are off."""
    query = select(MemberChannel).where(MemberChannel.member_id == member_id)
    return session.scalar(query.with_for_update() if lock else query)


def save_channel(
    session: Session,
    member: Member,
    *,
    message_format: str,
    url: str,
    token: str = "",
    policy: Policy,
    secret_keys: Sequence[str],
    audit: AuditContext = IN_PROCESS,
) -> None:
    """Turn on a member's notifications, or replace all of their settings.

    The URL and the token are encrypted as one value, so a token never goes to another URL.
    Everything that is open is reported to the new URL.

    Raises:
        ValidationFailed: A value is invalid, or `policy` does not allow the URL.
    """
    if message_format not in set(MessageFormat):
        raise ValidationFailed.at("/format", "must be ntfy or slack")
    _check_url(url, policy)
    if len(token) > MAX_TOKEN_LENGTH or not re.fullmatch("[!-~]*", token):
        detail = f"must be at most {MAX_TOKEN_LENGTH:,} ASCII characters, without spaces"
        raise ValidationFailed.at("/token", detail)
    lock_member(session, member.id)
    previous, now = find_channel(session, member.id, lock=True), database_now(session)
    encryptor = Encryptor(secret_keys, ENCRYPTION_PURPOSE)
    channel = previous or MemberChannel(member_id=member.id)
    channel.format = MessageFormat(message_format)
    channel.destination_encrypted = encryptor.encrypt(orjson.dumps([url, token]), member.id.hex())
    channel.saved_at, channel.due_at = now, compute_earliest_attempt(channel, now)
    channel.history, channel.failures = b"{}", 0
    channel.result_at = channel.error = None
    session.add(channel)
    session.flush()
    _audit(session, member, audit, f"notification URL saved ({message_format})")


def compute_earliest_attempt(channel: MemberChannel, now: datetime) -> datetime:
    """Return the first time at which another message keeps to the limit of one a minute."""
    last = channel.attempted_at
    return now if last is None else max(now, min(last, now) + ATTEMPT_TIMEOUT)


def delete_channel(session: Session, member: Member, *, audit: AuditContext = IN_PROCESS) -> None:
    """Turn off a member's notifications, if they are on."""
    if change_rows(session, delete(MemberChannel).filter_by(member_id=member.id)):
        _audit(session, member, audit, "notifications turned off")


def _check_url(url: str, policy: Policy) -> None:
    detail = "must be an https:// URL without a user name, password, fragment or spaces"
    try:
        target = parse_url(url)
    except EgressRefused:
        raise ValidationFailed.at("/url", detail) from None
    try:
        check_url(url, policy, purpose=Purpose.MEMBER_NOTIFICATION)
    except EgressRefused as error:
        if error.reason is not BlockReason.SCHEME:
            detail = "must be a URL that the server may call"
        raise ValidationFailed.at("/url", f"{detail}. {ALLOW_HINT}") from None
    if target.path == "/":
        raise ValidationFailed.at("/url", "must include the ntfy topic or the webhook's path")


def _audit(session: Session, member: Member, audit: AuditContext, text: str) -> None:
    record(session, member.tenant_id, audit, Action.MEMBER_UPDATE, member.public_id, reason=text)
