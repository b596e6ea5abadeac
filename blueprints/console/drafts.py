"""What was typed into a form that is not carried out yet: kept for its session, out of every address."""

from __future__ import annotations

from collections.abc import Container

from flask import request
from werkzeug.datastructures import MultiDict

from blueprints.console.quarantine.filter import SELECTION_FIELDS
from blueprints.console.responses import referring_page
from restante.identity.drafts import Draft, keep_draft, read_draft
from restante.identity.operators import Operator
from restante.identity.sessions import SignedIn
from restante.storage.transaction import Session

DRAFT_FIELD = "draft"
_UNSAVED_FIELDS = frozenset({"csrf"})
TRIAGE_ACTIONS = frozenset({"redrive", "amend", "discard"})
_TRIAGE_DRAFT = "/quarantine"
_TRIAGE_FIELDS = frozenset({"patch", "why", "way", "force"})


def save_form(session: Session, who: SignedIn | Operator, kept: Container[str]) -> str | None:
    """Keep the form that was sent, for `form_before`; its id. None: it has a field that is not `kept`."""
    fields = [
        (name, text)
        for name, texts in request.form.lists()
        if name not in _UNSAVED_FIELDS
        for text in texts
    ]
    if any(name not in kept for name, _ in fields):
        return None
    draft = Draft(request.path, referring_page(request), tuple(fields))
    return keep_draft(session, who, draft)


def save_triage_form(session: Session, who: SignedIn, **more: str) -> str:
    """Keep what is the same for redriving, amending and discarding, for `typed_before`; its id."""
    fields = [(name, text) for name, text in request.form.items() if name in _TRIAGE_FIELDS]
    draft = Draft(_TRIAGE_DRAFT, None, (*fields, *more.items()))
    return keep_draft(session, who, draft)


def save_interrupted_triage(session: Session, who: Operator) -> str | None:
    """Where an order of quarantine goes on once he is signed in: what was typed, for which events."""
    verb = request.path.removeprefix(f"{_TRIAGE_DRAFT}/")
    if verb not in TRIAGE_ACTIONS:
        return None
    fields = [
        (name, text)
        for name, texts in request.values.lists()
        if name in _TRIAGE_FIELDS or name in SELECTION_FIELDS
        for text in texts
    ]
    draft = keep_draft(session, who, Draft(_TRIAGE_DRAFT, None, tuple(fields)))
    return f"{request.path}?{DRAFT_FIELD}={draft}"


def load_triage_form(session: Session, who: SignedIn) -> MultiDict[str, str]:
    """What was kept of a form of quarantine that was sent: what was typed, and for which events."""
    draft = read_draft(session, who, request.args.get(DRAFT_FIELD, ""))
    kept = draft is not None and draft.action == _TRIAGE_DRAFT
    return MultiDict(draft.fields if draft is not None and kept else ())
