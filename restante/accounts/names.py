"""Names that people give: what they may look like. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.errors import ValidationFailed
from restante.permissions.principal import PrincipalKind
from restante.permissions.scopes import SLUG
from restante.storage.ids import Prefix, decode_id, encode_id
from restante.storage.tables.accounts import operator, principal, project
from restante.storage.tables.webhooks import callback

# MERGED restante/identity/names

NAME_LENGTH = 190
TIDY = r"^[^\x00-\x1f\x7f-\x9f]*$"
"""No control characters: names and keys are shown, logged and compared. As JSON Schema has it too."""

UNTIDY = "must have no control characters (U+0000 to U+001F, U+007F to U+009F)"
_CONTROLS = r"\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f"
SAYS_WHY = rf"^[^{_CONTROLS}]*[^\s{_CONTROLS}][^{_CONTROLS}]*$"
"""What a reason is: not blank, no control characters but tabs and the ends of lines."""

NO_REASON = "must say why, with no control characters but tabs and the ends of lines"
_LOOKS_LIKE_AN_ID = re.compile(r"[a-z]{2,4}_[0-9a-f]{32}")


def check_name(name: str) -> str:
    """The name of a tenant, agent or service; ValidationFailed where it cannot be one.

    Not the form of an id: commands take either. No spaces around it: databases differ in whether they count.
    """
    if not 1 <= len(name) <= NAME_LENGTH or not name.isprintable() or name != name.strip():
        raise ValidationFailed.at(
            "/name", f"must be 1 to {NAME_LENGTH} printable characters without spaces around them"
        )
    if _LOOKS_LIKE_AN_ID.fullmatch(name):
        raise ValidationFailed.at("/name", "has the form of an id; take another")
    return name


def is_tidy(text: str) -> bool:
    """Whether it has no control characters. Any other text will do, the empty one too."""
    return re.fullmatch(TIDY, text) is not None


def check_slug(slug: str) -> str:
    """A project's slug; ValidationFailed where it cannot be one."""
    if not SLUG.fullmatch(slug):
        raise ValidationFailed.at(
            "/slug", "must be 1 to 64 letters, digits, hyphens or underscores"
        )
    return slug


# MERGED restante/identity/called
# What ids name: operators by their address, callbacks by their agent, all else by its own name.

_OF_ITS_AGENT = (
    select("callback of " + principal.c.name)
    .where(principal.c.principal_id == callback.c.agent_id)
    .scalar_subquery()
)
_KINDS = (
    ((Prefix.OPERATOR,), operator, operator.c.operator_id, operator.c.email),
    ((Prefix.AGENT, Prefix.SERVICE), principal, principal.c.principal_id, principal.c.name),
    ((Prefix.PROJECT,), project, project.c.project_id, project.c.slug),
    ((Prefix.CALLBACK,), callback, callback.c.callback_id, _OF_ITS_AGENT),
)


def called(session: Session, tenant_id: bytes | None, ids: Iterable[str | None]) -> dict[str, str]:
    """{public id: name} of those of the tenant; whoever is not of it is not in there."""
    wanted = {text for text in ids if text}
    connection = session.connection()
    names: dict[str, str] = {}
    for prefixes, table, id_, name in _KINDS:
        raw = {
            decoded: text
            for text in wanted
            for prefix in prefixes
            if (decoded := decode_id(prefix, text)) is not None
        }
        if not raw:
            continue
        rows = connection.execute(
            select(id_.label("id"), name.label("name")).where(
                id_.in_(list(raw)), table.c.tenant_id == tenant_id
            )
        )
        names |= {raw[row.id]: row.name for row in rows}
    return names


def agent_called(session: Session, tenant_id: bytes, name: str) -> bytes | None:
    """The id of the tenant's agent of that name, removed or not; None: it has none."""
    return _machine_called(session, tenant_id, PrincipalKind.AGENT, name)


def id_called(session: Session, tenant_id: bytes, name: str) -> str | None:
    """The public id of the tenant's operator of that e-mail, else of its agent or service of that name."""
    connection = session.connection()
    found = connection.execute(
        select(operator.c.operator_id).where(
            operator.c.tenant_id == tenant_id, operator.c.email == name.lower()
        )
    ).scalar()
    if found is not None:
        return encode_id(Prefix.OPERATOR, found)
    for kind, prefix in (
        (PrincipalKind.AGENT, Prefix.AGENT),
        (PrincipalKind.SERVICE, Prefix.SERVICE),
    ):
        if (found := _machine_called(session, tenant_id, kind, name)) is not None:
            return encode_id(prefix, found)
    return None


def _machine_called(
    session: Session, tenant_id: bytes, kind: PrincipalKind, name: str
) -> bytes | None:
    rows = session.connection().execute(
        select(principal.c.principal_id, principal.c.name).where(
            principal.c.tenant_id == tenant_id,
            principal.c.kind == kind.value,
            principal.c.name == name,
        )
    )
    # utf8mb4_bin compares without spaces at the end
    return next((row.principal_id for row in rows.all() if row.name == name), None)
