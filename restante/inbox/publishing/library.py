"""Helpers for applications that publish in their own database transaction.

The engine trusts its input. For HTTP requests, the API validates the body and resolves agent names.
For applications, `message` and `publish` do the same. One list of publications tests both, in
tests/blueprints/producers/test_publication_validation.py.
"""

from __future__ import annotations

import math
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, fields, is_dataclass, replace
from datetime import UTC, datetime
from typing import Any

import orjson
from sqlalchemy import select

from restante.accounts.enrollment import parse_client_id
from restante.accounts.grants import get_grants
from restante.accounts.names import MAX_NAME_LENGTH, NO_CONTROLS_MESSAGE, has_no_controls
from restante.accounts.projects import load_projects
from restante.errors import NotFound, PayloadTooLarge, ValidationFailed
from restante.ids import Prefix, decode_id
from restante.inbox.events.json_text import check_depth
from restante.inbox.events.publication import (
    MAX_DURATION_SECONDS,
    Publication,
    Published,
    choose_type,
)
from restante.inbox.events.titles import TITLE_MESSAGE, TITLE_PATTERN
from restante.inbox.publishing.publish import publish as publish_resolved
from restante.inbox.publishing.recipients import report_addresses_as_given, resolve_addresses
from restante.models.accounts import Client
from restante.permissions.principal import Principal
from restante.permissions.scopes import DEFAULT_PROJECT, SLUG
from restante.permissions.token_scopes import expand_grants
from restante.storage.application import AnySession, join_transaction, write_in_transaction
from restante.storage.tenant_status import not_suspended

PAYLOAD_BYTES = 256 * 1024
_REPORTABLE_STATUSES = frozenset({"completed", "quarantined", "expired", "cancelled"})
_REPEATED_RECIPIENT = "must not contain the same agent twice"


@dataclass(frozen=True, slots=True)
class Message:
    """A validated publication, with the agent names or ids that `publish` resolves for it."""

    publication: Publication
    recipients: tuple[str, ...]
    reply_to: str | None


def publish(
    session: AnySession, producer: Principal, messages: Sequence[Message | Publication]
) -> list[Published]:
    """Publish events as part of the application's transaction.

    The rows are written at once, and other publishers to the same inboxes wait until the
    transaction ends. Publish last, just before the commit. After an error, nothing is published.

    Args:
        session: The application's session.
        producer: The result of `producer_of`.
        messages: The results of `message`. A `Publication` is published without validation.

    Returns:
        One `Published` for each message and recipient, in the order given.

    Raises:
        InsufficientScope: The producer may not publish in a project.
        ValidationFailed: A field is invalid, such as an unknown project or a reserved type.
        RecipientRefused: A recipient is unknown or has no access to the project.
        IdempotencyKeyReused: An idempotency key was used before with a different message.
        InboxFull: A recipient has no room.
        RetryTransaction: Another transaction has used one of the idempotency keys or removed a
            recipient. Run the whole transaction again.
        UnsupportedSession: Events cannot be written in this session.
    """
    addresses = [
        address
        for item in messages
        if isinstance(item, Message)
        for address in (*item.recipients, item.reply_to)
        if address is not None
    ]
    size = sum(len(item.recipients) for item in messages)
    with write_in_transaction(session, size=size) as joined:
        agent_ids = resolve_addresses(joined, producer.tenant_id, addresses)
        publications = [_resolve(item, producer, agent_ids) for item in messages]
        with report_addresses_as_given(agent_ids):
            return publish_resolved(joined, producer, publications)


def producer_of(session: AnySession, public_id: str) -> Principal:
    """Load the service or agent that an application publishes as.

    The result is a snapshot of its grants, so call this again in every transaction.

    Args:
        session: The application's session.
        public_id: The id of a service (`svc_…`) or an agent (`agt_…`).

    Raises:
        NotFound: The producer is unknown, disabled or removed, or its tenant is suspended.
    """
    session = join_transaction(session)
    kind, principal_id = parse_client_id(public_id)
    query = select(Client.__table__).filter_by(
        principal_id=principal_id, kind=kind.value, status="active"
    )
    row = session.execute(query.where(not_suspended(Client))).one_or_none()
    if row is None:
        raise NotFound(
            "The sender was not found. Pass the ID of an active service (svc_…) or agent (agt_…) "
            "whose tenant is not suspended."
        )
    projects = load_projects(session, row.tenant_id)
    scopes = frozenset(expand_grants(get_grants(session, principal_id), projects.keys()))
    return Principal(
        row.tenant_id, kind, principal_id, row.name, scopes, projects, row.default_project
    )


def message(
    recipients: Sequence[str],
    *,
    payload: Mapping[str, Any],
    project: str | None = None,
    type: str | None = None,
    title: str | None = None,
    priority: int = 0,
    correlation_id: str | None = None,
    causation_id: str | None = None,
    reply_to: str | None = None,
    ordering_key: str | None = None,
    available_at: datetime | None = None,
    delay_seconds: float | None = None,
    expires_at: datetime | None = None,
    expires_in_seconds: float | None = None,
    max_attempts: int | None = None,
    backoff: Mapping[str, float] | None = None,
    corrects: str | None = None,
    idempotency_key: str | None = None,
    supersedes_key: str | None = None,
    report: Collection[str] = (),
    payload_limit_bytes: int = PAYLOAD_BYTES,
) -> Message:
    """Validate a message and return it for `publish`.

    The arguments and their limits are those of the HTTP API. `recipients` and `reply_to` take agent
    names or ids. Datetimes must have a time zone. `type` defaults to `payload["type"]`, or else
    to `message`. `backoff` has the form `{"base_seconds": 1, "max_seconds": 60}`.

    Raises:
        ValidationFailed: An argument is invalid. The error names it.
        PayloadTooLarge: The serialised payload exceeds `payload_limit_bytes`.
    """
    _check("payload", isinstance(payload, Mapping), "must be a mapping, such as a dict")
    event_type = type if type is not None else choose_type(payload)
    keys = {
        "title": title,
        "correlation_id": correlation_id,
        "causation_id": causation_id,
        "ordering_key": ordering_key,
        "supersedes_key": supersedes_key,
    }
    for name, key in keys.items():
        _check_text(name, key, 200)
    _check("title", title is None or re.fullmatch(TITLE_PATTERN, title), TITLE_MESSAGE)
    _check_text("idempotency_key", idempotency_key, 128)
    _check(
        "project",
        project is None or SLUG.fullmatch(project),
        "must be 1 to 64 letters, digits, hyphens or underscores",
    )
    _check(
        "recipients",
        recipients and not isinstance(recipients, str),
        "must be a list of at least one agent name or ID",
    )
    _check("recipients", len(set(recipients)) == len(recipients), _REPEATED_RECIPIENT)
    for recipient in recipients:
        _check_text("recipients", recipient, MAX_NAME_LENGTH)
    _check_text("reply_to", reply_to, MAX_NAME_LENGTH)
    _check_text("type", event_type, 128)
    _check("priority", _is_int_between(priority, -100, 100), "must be an integer from -100 to 100")
    _check(
        "max_attempts",
        max_attempts is None or _is_int_between(max_attempts, 1, 100),
        "must be an integer from 1 to 100",
    )
    _check(
        "available_at",
        available_at is None or delay_seconds is None,
        "cannot be combined with delay_seconds",
    )
    _check(
        "expires_at",
        expires_at is None or expires_in_seconds is None,
        "cannot be combined with expires_in_seconds",
    )
    if delay_seconds is not None:
        _check_seconds("delay_seconds", delay_seconds)
    if expires_in_seconds is not None:
        _check_seconds("expires_in_seconds", expires_in_seconds)
        _check(
            "expires_in_seconds",
            expires_in_seconds <= MAX_DURATION_SECONDS,
            f"must be at most {MAX_DURATION_SECONDS}",
        )
    _check(
        "report",
        set(report) <= _REPORTABLE_STATUSES,
        f"may contain only {', '.join(sorted(_REPORTABLE_STATUSES))}",
    )
    corrects_id = None if corrects is None else decode_id(Prefix.EVENT, corrects)
    _check("corrects", corrects is None or corrects_id is not None, "must be an event ID (evt_…)")
    try:
        text = orjson.dumps(dict(payload))
    except (TypeError, ValueError) as error:
        raise ValidationFailed.at(
            "/payload", f"cannot be serialized as a JSON object: {error}"
        ) from error
    if len(text) > payload_limit_bytes:
        raise PayloadTooLarge.for_payload(len(text), payload_limit_bytes, "/payload")
    check_depth(text, "/payload")
    if b"null" in text:  # orjson writes NaN and infinity as null.
        _check_finite(payload, "/payload")
    publication = Publication(
        recipients=(),
        project=project or DEFAULT_PROJECT,
        type=event_type,
        payload=text,
        title=title,
        priority=priority,
        available_at=_to_naive_utc("available_at", available_at),
        delay_seconds=delay_seconds,
        expires_at=_to_naive_utc("expires_at", expires_at),
        expires_in_seconds=expires_in_seconds,
        max_attempts=max_attempts,
        backoff=None if backoff is None else _parse_backoff(backoff),
        corrects=corrects_id,
        idempotency_key=idempotency_key,
        report=frozenset(report),
        correlation_id=correlation_id,
        causation_id=causation_id,
        ordering_key=ordering_key,
        supersedes_key=supersedes_key,
    )
    return Message(publication, tuple(recipients), reply_to)


def _resolve(
    item: Message | Publication, producer: Principal, agent_ids: Mapping[str, bytes]
) -> Publication:
    if isinstance(item, Publication):
        return item
    recipients = tuple(agent_ids[address] for address in item.recipients)
    # An agent can be listed once by name and once by id.
    _check("recipients", len(set(recipients)) == len(recipients), _REPEATED_RECIPIENT)
    reply_to = None if item.reply_to is None else agent_ids[item.reply_to]
    project = producer.resolve_project(item.publication.project)
    return replace(item.publication, project=project, recipients=recipients, reply_to=reply_to)


def _check(name: str, condition: object, problem: str) -> None:
    if not condition:
        raise ValidationFailed.at(f"/{name}", problem)


def _check_finite(value: object, pointer: str) -> None:
    """Raise ValidationFailed at the first NaN or infinity in a value that orjson can serialise."""
    children: Iterable[tuple[object, object]] = ()
    if isinstance(value, float) and not math.isfinite(value):
        raise ValidationFailed.at(
            pointer, f"is {value}, which JSON cannot represent. Use a finite number or None."
        )
    if isinstance(value, Mapping):
        children = value.items()
    elif isinstance(value, list | tuple):
        children = enumerate(value)
    elif is_dataclass(value):
        names = (field.name for field in fields(value) if not field.name.startswith("_"))
        children = ((name, getattr(value, name)) for name in names)
    for key, child in children:
        _check_finite(child, f"{pointer}/{str(key).replace('~', '~0').replace('/', '~1')}")


def _check_text(name: str, text: str | None, maximum: int) -> None:
    if text is not None:
        _check(name, isinstance(text, str), "must be a string")
        _check(name, 1 <= len(text) <= maximum, f"must have 1 to {maximum} characters")
        _check(name, has_no_controls(text), NO_CONTROLS_MESSAGE)


def _check_seconds(name: str, value: object) -> None:
    is_valid = isinstance(value, int | float) and not isinstance(value, bool) and value >= 0
    _check(name, is_valid, "must be a number of seconds that is not negative")


def _parse_backoff(backoff: Mapping[str, float]) -> tuple[float, float]:
    """Return the base and the maximum delay. `publish` checks the upper limit of all delays."""
    _check("backoff", isinstance(backoff, Mapping), "must be a mapping, such as a dict")
    _check(
        "backoff",
        set(backoff) == {"base_seconds", "max_seconds"},
        "must have exactly the keys base_seconds and max_seconds",
    )
    for name, seconds in backoff.items():
        _check_seconds(f"backoff/{name}", seconds)
    base, maximum = float(backoff["base_seconds"]), float(backoff["max_seconds"])
    _check("backoff", base <= maximum, "must have a max_seconds of at least its base_seconds")
    return base, maximum


def _is_int_between(value: object, minimum: int, maximum: int) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and minimum <= value <= maximum


def _to_naive_utc(name: str, moment: datetime | None) -> datetime | None:
    """Convert an aware datetime to naive UTC, as the database stores it."""
    if moment is None:
        return None
    _check(name, isinstance(moment, datetime), "must be a datetime")
    _check(name, moment.tzinfo is not None, "must be a timezone-aware datetime")
    return moment.astimezone(UTC).replace(tzinfo=None)
