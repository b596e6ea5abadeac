"""The audit: who did what to what, one entry, and whether all of it is what was written."""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import asdict, dataclass
from datetime import timedelta
from typing import Any
from urllib.parse import urlencode

import orjson
from flask import Blueprint, Response, request
from werkzeug.datastructures import MultiDict

from blueprints.console.forms import INVALID_DATETIME, InvalidInput, join_errors, parse_datetime
from blueprints.console.guard import is_background_request, permission_required
from blueprints.console.layout import administrator, render_page
from blueprints.console.responses import (
    SECURITY_HEADERS,
    SESSION_COOKIE,
    add_hsts,
    no_content,
    read_cookie,
)
from extensions import house
from restante.audit.actions import Action
from restante.audit.chain import record
from restante.audit.entries import Entry
from restante.audit.listing import EntryPage, Recorded, list_entries, read_entry
from restante.audit.verification import Progress, begin_chain, verify_on
from restante.identity.administrators import Administrator
from restante.identity.called import called, id_called
from restante.identity.roles import Right, may
from restante.identity.sessions import SignedIn, resume_session
from restante.inbox.envelope import instant
from restante.storage import page_token
from restante.storage.transaction import Session

blueprint = Blueprint("audit", __name__)

PAGE_SIZE = 50
VERIFY_BATCH_SIZE = 2_000
"""Entries that one request verifies: a fraction of a second, so that nobody waits for it."""
FILTER_LABELS = {
    "action": "did",
    "actor": "by",
    "target": "to",
    "since": "since",
    "until": "up to and with",
}
_MAX_FILTER_LENGTH = 190
ACTOR_LABELS = {
    "application": "an application",
    "client": "somebody unknown",
    "command": "a command",
    "server": "the server",
}
"""By the kind of who did it; the others are somebody."""
_REASON_LABELS = {
    ("session.begin", "link"): "by a sign-in link",
    ("session.begin", "oidc"): "by the identity provider",
    ("link.create", "sign_in"): "to sign in",
    ("link.create", "invite"): "as an invitation",
    ("token.issue", "device"): "to a device",
}
_ROLE_ACTIONS = ("operator.invite", "operator.update")
EXPORT_BATCH_SIZE = 500
MAX_EXPORT_ENTRIES = 100_000
"""Entries of one file; the page says so."""
EXPORT_COLUMNS = (
    *("entry_id", "at", "actor_kind", "actor_id", "action"),
    *("target", "outcome", "reason", "address", "request_id"),
)
# what spreadsheets begin a formula with, in narrow and in wide letters, behind spaces too
_FORMULA = re.compile(r"\s*[=+\-@\uff1d\uff0b\uff0d\uff20]|[\t\r\n]")


@blueprint.get("/audit")
@permission_required(Right.AUDIT_READ)
def index(session: Session, who: SignedIn) -> Response:
    """A page of entries, the newest first."""
    admin = administrator(who)
    admin.require(Right.AUDIT_READ)
    chosen = parse_audit_filter(session, admin, request.args)
    found = EntryPage([], None)
    if not chosen.faults:
        token = request.args.get("page")
        found = list_entries(
            session, admin.tenant_id, limit=PAGE_SIZE, token=token, **chosen.filters
        )
    ids = [one for entry in found.entries for one in (entry.actor_id, entry.target)]
    return render_page(
        "tenant/audit.html",
        session,
        who,
        here="audit",
        chosen=chosen,
        titles=FILTER_LABELS,
        entries=found.entries,
        page_token=found.next_page_token,
        first="page" not in request.args,
        actions=list(Action),
        names=called(session, admin.tenant_id, ids),
        about=describe_entry,
        kinds=ACTOR_LABELS,
    )


@blueprint.get("/audit/entries/<entry_id>")
@permission_required(Right.AUDIT_READ)
def show(session: Session, who: SignedIn, entry_id: str) -> Response:
    """One, whole, and its place in the chain."""
    admin = administrator(who)
    admin.require(Right.AUDIT_READ)
    found = read_entry(session, admin.tenant_id, entry_id)
    return render_page(
        "tenant/audit_entry.html",
        session,
        who,
        here="audit",
        found=found,
        entry=found.entry,
        names=called(session, admin.tenant_id, [found.entry.actor_id, found.entry.target]),
        about=describe_entry,
        kinds=ACTOR_LABELS,
    )


@blueprint.get("/audit/verification")
@permission_required(Right.AUDIT_READ)
def verify(session: Session, who: SignedIn) -> Response:
    """The next piece of the chain; the page goes on by itself, and ends with what was found."""
    if is_background_request():  # to look again is for whoever reads it to say
        return no_content()
    admin = administrator(who)
    admin.require(Right.AUDIT_READ)
    of = ("audit verification", admin.tenant_id.hex())
    progress = begin_chain(admin.tenant_id)
    reached = page_token.take(session, of, request.args.get("from"))
    if reached is not None:
        number, last_hash, entries = reached
        progress = Progress(
            progress.chain_id,
            in_chain=True,
            number=number,
            last_hash=bytes.fromhex(last_hash),
            chains=1,
            entries=entries,
        )
    progress = verify_on(session, progress, batch=VERIFY_BATCH_SIZE)
    goes_on = progress.in_chain and not progress.finished
    token = None
    if goes_on:
        reached = [progress.number, progress.last_hash.hex(), progress.entries]
        token = page_token.give(session, of, reached)
    return render_page(
        "tenant/audit_verification.html",
        session,
        who,
        here="audit",
        progress=progress,
        token=token,
    )


@dataclass(frozen=True, slots=True)
class AuditFilter:
    """`fields`: what is set, as an address has it. `filters`: the same, as `list_entries` takes it.

    `faults`: of the fields that mean nothing, which narrow to nothing at all.
    """

    fields: Mapping[str, str]
    filters: Mapping[str, Any]
    faults: Mapping[str, str]

    def query(self, **changed: str) -> str:
        """As a query; a field changed to nothing is left out."""
        fields = {name: text for name, text in {**self.fields, **changed}.items() if text}
        return f"?{urlencode(fields)}" if fields else ""


def parse_audit_filter(
    session: Session, administrator: Administrator, asked: MultiDict[str, str]
) -> AuditFilter:
    """Who and what may be named by id, by e-mail or by name; days and instants are UTC."""
    fields = {
        name: text
        for name in FILTER_LABELS
        if (text := asked.get(name, "").strip()[:_MAX_FILTER_LENGTH])
    }
    filters: dict[str, Any] = {}
    faults: dict[str, str] = {}
    if (action := fields.get("action")) is not None:
        if action in list(Action):
            filters["action"] = Action(action)
        else:
            faults["action"] = "there is no such action"
    for name in ("actor", "target"):
        if name in fields:
            text = fields[name]
            filters[name] = id_called(session, administrator.tenant_id, text) or text
    for name, whole_day in (("since", timedelta(0)), ("until", timedelta(days=1))):
        if name in fields:
            at = parse_datetime(fields[name], whole_day)
            if at is None:
                faults[name] = INVALID_DATETIME
            else:
                filters[name] = at
    return AuditFilter(fields, filters, faults)


def describe_entry(entry: Recorded, names: Mapping[str, str]) -> str | None:
    """What the entry adds to whom it names; None: nothing."""
    reason, name = entry.reason, names.get(entry.target or "")
    if reason is None or reason == name:
        return None
    if entry.action in _ROLE_ACTIONS:
        return reason.removeprefix(f"{name}, ").replace("_", " ")
    return _REASON_LABELS.get((entry.action, reason), reason)


@blueprint.post("/audit/export")
@permission_required(Right.AUDIT_READ)
def export(session: Session, who: SignedIn) -> Response:
    """Those that the filters of the form name, the newest first. That it was taken is in the audit."""
    format_ = request.form.get("format", "")
    if format_ not in _FORMATS:
        raise InvalidInput(join_errors({"format": f"it is one of {', '.join(_FORMATS)}"}))
    admin = administrator(who)
    admin.require(Right.AUDIT_READ)
    chosen = parse_audit_filter(session, admin, request.form)
    if chosen.faults:
        raise InvalidInput(
            join_errors({FILTER_LABELS[name]: said for name, said in chosen.faults.items()})
        )
    first = list_entries(session, admin.tenant_id, limit=EXPORT_BATCH_SIZE, **chosen.filters)
    told = ", ".join(f"{name} {text}" for name, text in chosen.fields.items())
    reason = f"as {format_}: {told or 'all'}"
    record(session, Entry(admin.tenant_id, admin.by, Action.AUDIT_EXPORT, reason=reason))
    lines, media_type = _FORMATS[format_]
    entries = _stream_entries(first, admin.tenant_id, chosen.filters)
    answer = Response(lines(entries), content_type=media_type)
    answer.headers.update(SECURITY_HEADERS)
    answer.headers["Content-Disposition"] = f'attachment; filename="audit.{format_}"'
    return add_hsts(answer)


def escape_csv_cell(text: str | None) -> str:
    """The text as a cell: what a spreadsheet would take for a formula begins with an apostrophe."""
    told = text or ""
    return f"'{told}" if _FORMULA.match(told) else told


def _stream_entries(
    first: EntryPage, tenant_id: bytes, filters: Mapping[str, Any]
) -> Iterator[list[Recorded]]:
    """Page by page, as long as the session is there; handed out before the first, which is read already."""
    here, token = house().database, read_cookie(request, SESSION_COOKIE) or ""

    def more() -> Iterator[list[Recorded]]:
        found, sent = first, 0
        while True:
            yield list(found.entries[: MAX_EXPORT_ENTRIES - sent])
            sent += len(found.entries)
            after = found.next_page_token
            if after is None or sent >= MAX_EXPORT_ENTRIES:
                return

            def read(session: Session, after: str = after) -> EntryPage | None:
                signed_in = resume_session(session, token, used=False)
                if signed_in is None or not may(signed_in.operator.role, Right.AUDIT_READ):
                    return None
                return list_entries(
                    session, tenant_id, limit=EXPORT_BATCH_SIZE, token=after, **filters
                )

            page = here.run(read)
            if page is None:
                return
            found = page

    return more()


def _to_csv(pages: Iterator[list[Recorded]]) -> Iterator[str]:
    yield _csv_row(EXPORT_COLUMNS)
    for entries in pages:
        yield "".join(
            _csv_row([escape_csv_cell(told[name]) for name in EXPORT_COLUMNS])
            for told in map(_serialize_entry, entries)
        )


def _csv_row(cells: Any) -> str:
    text = io.StringIO()
    csv.writer(text, quoting=csv.QUOTE_ALL).writerow(cells)
    return text.getvalue()


def _to_json_lines(pages: Iterator[list[Recorded]]) -> Iterator[bytes]:
    for entries in pages:
        yield b"".join(orjson.dumps(_serialize_entry(entry)) + b"\n" for entry in entries)


def _serialize_entry(entry: Recorded) -> dict[str, str | None]:
    return {**asdict(entry), "at": instant(entry.at)}


_FORMATS: Mapping[str, tuple[Callable[[Iterator[list[Recorded]]], Iterator[Any]], str]] = {
    "csv": (_to_csv, "text/csv; charset=utf-8"),
    "jsonl": (_to_json_lines, "application/jsonl"),
}
