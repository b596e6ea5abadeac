"""Validate names, slugs and reasons, and translate between public ids and display names."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.errors import ValidationFailed
from restante.ids import Prefix, decode_id, encode_id
from restante.models.accounts import Client, PrincipalKind, Project
from restante.models.callbacks import Callback
from restante.models.members import Member
from restante.models.schedules import Schedule
from restante.models.sources import Source
from restante.permissions.principal import CLIENT_KINDS
from restante.permissions.scopes import SLUG

MAX_NAME_LENGTH = 190
ME = "me"
"""Stands for the calling agent in a URL, so no agent may have this name."""

NO_CONTROLS_PATTERN = r"^[^\x00-\x1f\x7f-\x9f]*$"
"""The pattern for names and keys, which are displayed, logged and compared. JSON Schemas use it too."""

NO_CONTROLS_MESSAGE = "must not contain control characters (U+0000 to U+001F, U+007F to U+009F)"
_CONTROLS = r"\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f"
NO_REASON = "No reason was given."
REASON_PATTERN = rf"^[^{_CONTROLS}]*[^\s{_CONTROLS}][^{_CONTROLS}]*$"
"""The pattern for a reason: not blank, and no control characters except tabs and line breaks."""

REASON_MESSAGE = "must not be blank or contain control characters other than tabs and line breaks"
_LOOKS_LIKE_AN_ID = re.compile(r"[a-z]{2,4}_[0-9a-f]{32}")


def check_name(name: str) -> str:
    """Return `name` if it is valid for a tenant, agent or service, or raise ValidationFailed.

    A name must not look like an id, because commands accept either. It must not start or end with a
    space, because databases compare such spaces differently.
    """
    if not 1 <= len(name) <= MAX_NAME_LENGTH or not name.isprintable() or name != name.strip():
        raise ValidationFailed.at(
            "/name",
            f"must be 1 to {MAX_NAME_LENGTH} printable characters, with no leading or trailing "
            "spaces",
        )
    if _LOOKS_LIKE_AN_ID.fullmatch(name):
        raise ValidationFailed.at("/name", "must not look like an ID. Choose another name")
    return name


def has_no_controls(text: str) -> bool:
    """Return whether `text` is free of control characters. The empty string is."""
    return re.fullmatch(NO_CONTROLS_PATTERN, text) is not None


def check_slug(slug: str) -> str:
    """Return `slug` if it is valid for a project, or raise ValidationFailed."""
    if not SLUG.fullmatch(slug):
        raise ValidationFailed.at(
            "/slug", "must be 1 to 64 letters, digits, hyphens or underscores"
        )
    return slug


_MAX_NAMESAKES = 100
_CALLBACK_OF = "callback of "
_CALLBACK_NAME = (
    select(_CALLBACK_OF + Client.name)
    .where(Client.principal_id == Callback.agent_id)
    .scalar_subquery()
)
_NAME_SOURCES = (
    ((Prefix.MEMBER,), Member.tenant_id, Member.member_id, Member.email),
    ((Prefix.AGENT, Prefix.SERVICE), Client.tenant_id, Client.principal_id, Client.name),
    ((Prefix.PROJECT,), Project.tenant_id, Project.project_id, Project.slug),
    ((Prefix.CALLBACK,), Callback.tenant_id, Callback.callback_id, _CALLBACK_NAME),
    ((Prefix.SOURCE,), Source.tenant_id, Source.source_id, Source.name),
    ((Prefix.SCHEDULE,), Schedule.tenant_id, Schedule.schedule_id, Schedule.name),
)


def display_names(
    session: Session, tenant_id: bytes | None, ids: Iterable[str | None]
) -> dict[str, str]:
    """Map public ids to display names, leaving out ids that do not belong to the tenant.

    A member's display name is their email address. A callback is named after its agent.
    """
    public_ids = {text for text in ids if text}
    names: dict[str, str] = {}
    for prefixes, tenant_column, id_column, name_column in _NAME_SOURCES:
        public_by_id = {
            decoded: text
            for text in public_ids
            for prefix in prefixes
            if (decoded := decode_id(prefix, text)) is not None
        }
        if not public_by_id:
            continue
        query = select(id_column, name_column).where(id_column.in_(list(public_by_id)))
        rows = session.execute(query.where(tenant_column == tenant_id))
        names |= {public_by_id[row_id]: name for row_id, name in rows}
    return names


def find_agent_id_by_name(session: Session, tenant_id: bytes, name: str) -> bytes | None:
    """Return the id of the tenant's agent with this name, even if it is removed, or None."""
    return find_client_id(session, tenant_id, PrincipalKind.AGENT, name)


def load_client_name(session: Session, principal_id: bytes) -> str:
    """Return the name of an agent or service that exists."""
    query = select(Client.name).filter_by(principal_id=principal_id)
    return str(session.execute(query).scalar_one())


def find_client_tenant_id(session: Session, principal_id: bytes) -> bytes | None:
    """Return the id of an agent's or a service's tenant, or None if there is no such client."""
    query = select(Client.tenant_id).filter_by(principal_id=principal_id)
    return session.scalar(query)


def resolve_agent_id(session: Session, tenant_id: bytes, address: str) -> bytes:
    """Return the id that an agent's name or public id stands for, without checking the agent.

    Removed agents are found too. An unknown name gives an id that no agent has, so the caller
    treats it exactly like an unknown id.
    """
    return (
        decode_id(Prefix.AGENT, address)
        or find_agent_id_by_name(session, tenant_id, address)
        or derive_unknown_id(address)
    )


def derive_unknown_id(name: str) -> bytes:
    """Return the id that stands for an unknown name. Each name has its own, and no agent has it."""
    return hashlib.sha256(name.encode()).digest()[:16]


def list_ids_by_name(session: Session, tenant_id: bytes, name: str) -> list[str]:
    """Return the public ids to which `display_names` gives this name. Case is ignored in an address."""
    public_ids = [
        encode_id(kind.prefix, row_id)
        for kind in CLIENT_KINDS
        if (row_id := find_client_id(session, tenant_id, kind, name)) is not None
    ]
    is_skipped = {
        Prefix.AGENT: True,
        Prefix.CALLBACK: not name.startswith(_CALLBACK_OF),
        Prefix.PROJECT: not SLUG.fullmatch(name),  # MySQL compares a slug only with ASCII text.
    }
    for (prefix, *_), tenant_column, id_column, name_column in _NAME_SOURCES:
        if not is_skipped.get(prefix):
            wanted = name.lower() if prefix is Prefix.MEMBER else name
            query = select(id_column).where(tenant_column == tenant_id, name_column == wanted)
            found = session.scalars(query.order_by(id_column.desc()).limit(_MAX_NAMESAKES))
            public_ids += [encode_id(prefix, row_id) for row_id in found]
    return public_ids


def find_client_id(
    session: Session, tenant_id: bytes, kind: PrincipalKind, name: str
) -> bytes | None:
    """Return the id of the agent or service with this name, even if it is removed, or None."""
    query = select(Client.principal_id, Client.name)
    rows = session.execute(query.filter_by(tenant_id=tenant_id, kind=kind, name=name))
    # Compare again, because utf8mb4_bin ignores trailing spaces.
    return next((row.principal_id for row in rows.all() if row.name == name), None)
