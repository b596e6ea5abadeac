"""Save what a member typed into a form that could not be submitted yet.

A draft belongs to the member's session and lasts 30 minutes. If the session expired before the
form was sent, the draft belongs to the member instead, so that their next session can restore it.
Drafts must never contain secrets, so the caller chooses which fields to save.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta

import orjson
from sqlalchemy import delete, select
from sqlalchemy.orm import Session

from restante.ids import new_id
from restante.members.sessions import SignedIn
from restante.models.members import FormDraft, Member
from restante.storage.clock import database_now
from restante.storage.loading import change_rows

DRAFT_LIFETIME = timedelta(minutes=30)
MAX_DRAFTS = 8
"""The number of drafts per session. Saving another one deletes the oldest."""
MAX_DRAFT_BYTES = 15 * 1024 * 1024
"""The size of the fields as JSON. MySQL's column, and MariaDB's default packet, hold 16 MiB."""
MAX_ACTION_LENGTH = 190


@dataclass(frozen=True, slots=True)
class Draft:
    """The saved contents of a form.

    Attributes:
        action: The path that the form is submitted to.
        return_path: The page that the form was on.
        fields: Pairs of field name and value.
    """

    action: str
    return_path: str | None
    fields: tuple[tuple[str, str], ...]


def save_draft(session: Session, owner: SignedIn | Member, draft: Draft) -> str:
    """Save a draft for one session, or for any session of a member. Return its hex id."""
    draft_id = new_id()
    owner_id = owner.session_id if isinstance(owner, SignedIn) else owner.id
    is_own = FormDraft.session_id == owner_id
    newest_first = select(FormDraft.draft_id).where(is_own).order_by(FormDraft.draft_id.desc())
    if excess := session.scalars(newest_first).all()[MAX_DRAFTS - 1 :]:
        session.execute(delete(FormDraft).where(FormDraft.draft_id.in_(excess), is_own))
    session.add(
        FormDraft(
            draft_id=draft_id,
            session_id=owner_id,
            action=draft.action,
            return_path=draft.return_path,
            fields=orjson.dumps(draft.fields),
            expires_at=database_now(session) + DRAFT_LIFETIME,
        )
    )
    session.flush()
    return draft_id.hex()


def read_draft(session: Session, signed_in: SignedIn, draft_id: str) -> Draft | None:
    """Return a draft of this session or its member, or None if it is unknown or expired."""
    try:
        raw_id = bytes.fromhex(draft_id)
    except ValueError:
        return None
    query = select(FormDraft).where(
        FormDraft.draft_id == raw_id,
        FormDraft.session_id.in_((signed_in.session_id, signed_in.member.id)),
        FormDraft.expires_at > database_now(session),
    )
    row = session.scalar(query) if len(raw_id) == 16 else None
    if row is None:
        return None
    fields = tuple((name, text) for name, text in orjson.loads(row.fields))
    return Draft(row.action, row.return_path, fields)


def delete_draft(session: Session, draft_id: str) -> bool:
    """Delete a draft that `read_draft` returned. Of two concurrent callers, only one gets True."""
    statement = delete(FormDraft).where(FormDraft.draft_id == bytes.fromhex(draft_id))
    return change_rows(session, statement) == 1
