"""The audit log: browsing, verifying the hash chain, and exporting."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import orjson
from flask import Blueprint, render_template, request
from sqlalchemy.orm import Session
from werkzeug import Response
from werkzeug.datastructures import MultiDict

from blueprints.console.callbacks.callback_status import CHALLENGE_FAILURES
from blueprints.console.common import current_user, permission_required
from blueprints.console.common.cookies import SESSION_COOKIE, read_cookie
from blueprints.console.common.filter_bar import with_query
from blueprints.console.common.forms import InvalidInput, join_errors, parse_times
from blueprints.console.common.lookups import load_names
from blueprints.console.common.responses import (
    CSV_MEDIA_TYPE,
    attachment,
    format_csv_header,
    format_csv_row,
)
from blueprints.console.common.search_steps import search_paging
from restante.accounts.names import list_ids_by_name
from restante.audit.entries import Action
from restante.audit.listing import list_entries, read_entry, search_entries
from restante.audit.verify import begin_chain, verify_batch
from restante.members.sessions import resume_session
from restante.models.audit import AuditEntry
from restante.permissions.roles import Permission, role_allows
from restante.storage import pagination
from restante.storage.clock import format_timestamp
from restante.storage.search_steps import SearchPage
from restante.times import explain_empty_range
from restante_server.extensions import app_state

blueprint = Blueprint("audit", __name__)

PAGE_SIZE = 20
VERIFY_BATCH_SIZE = 2_000
"""The number of entries that one request verifies, which takes a fraction of a second."""
FILTER_LABELS = {
    "action": "action",
    "actor": "actor",
    "target": "target",
    "since": "start date",
    "until": "end date",
}
_MAX_FILTER_LENGTH = 256
_NAMED_IDS = ("opr_", "agt_", "svc_")
"""The kinds of actor that have a name."""
ACTOR_LABELS = {
    "application": "Application",
    "client": "Unknown client",
    "command": "Command line",
    "server": "Server",
}
"""Labels for the kinds of actor that have no name."""
_REASON_LABELS = {
    ("session.begin", "link"): "Signed in with a link",
    ("session.begin", "oidc"): "Signed in with the identity provider",
    ("link.create", "sign_in"): "Sign-in link",
    ("link.create", "invite"): "Invitation link",
    ("token.issue", "device"): "Device login",
    ("token.issue", "browser"): "Browser login",
    **{("callback.challenge", reason): text for reason, text in CHALLENGE_FAILURES.items()},
}
_ROLE_ACTIONS = ("member.invite", "member.update")
EXPORT_BATCH_SIZE = 500
MAX_EXPORT_ENTRIES = 100_000
"""The limit for one file. The page states it."""
EXPORT_COLUMNS = (
    *("entry_id", "at", "actor_kind", "actor_id", "action"),
    *("target", "outcome", "reason", "address", "request_id"),
)


@blueprint.get("/audit")
@permission_required(Permission.AUDIT_READ)
def index(session: Session) -> str:
    """List one page of entries, newest first."""
    admin = current_user.admin
    admin.require(Permission.AUDIT_READ)
    audit_filter = parse_audit_filter(session, request.args)
    page: SearchPage[AuditEntry] = SearchPage([])
    if not audit_filter.errors:
        paging = search_paging(PAGE_SIZE)
        page = search_entries(session, admin.tenant_id, **paging, **audit_filter.filters)
    ids = [id_ for entry in page.items for id_ in (entry.actor_id, entry.target)]
    names = load_names(session, ids)
    return render_template(
        "console/tenant/audit.html",
        audit_filter=audit_filter,
        filter_labels=FILTER_LABELS,
        entries=page.items,
        page_token=page.next_token,
        search=page.progress,
        actions=list(Action),
        names=names,
        actor_names=sorted({name for id_, name in names.items() if id_.startswith(_NAMED_IDS)}),
    )


@blueprint.get("/audit/entries/<entry_id>")
@permission_required(Permission.AUDIT_READ)
def show(session: Session, entry_id: str) -> str:
    """Show an entry and its position in the hash chain."""
    admin = current_user.admin
    admin.require(Permission.AUDIT_READ)
    details = read_entry(session, admin.tenant_id, entry_id)
    return render_template(
        "console/tenant/audit_entry.html",
        details=details,
        entry=details.entry,
        entry_json=_serialize_entry(details.entry),
        names=load_names(session, [details.entry.actor_id, details.entry.target]),
    )


@blueprint.get("/audit/verification")
@permission_required(Permission.AUDIT_READ)
def verify(session: Session) -> str:
    """Verify the next batch of the chain. The page requests further batches until it is done."""
    admin = current_user.admin
    admin.require(Permission.AUDIT_READ)
    token_scope = ("audit verification", admin.tenant_id.hex())
    progress = begin_chain(admin.tenant_id)
    position = pagination.decode(session, token_scope, request.args.get("from"))
    if position is not None:
        number, last_hash, entries = position
        progress = replace(
            progress, number=number, last_hash=bytes.fromhex(last_hash), entries=entries
        )
    progress = verify_batch(session, progress, batch=VERIFY_BATCH_SIZE)
    token = None
    if progress.in_chain and not progress.finished:
        position = [progress.number, progress.last_hash.hex(), progress.entries]
        token = pagination.encode(session, token_scope, position)
    return render_template("console/tenant/audit_verification.html", progress=progress, token=token)


@dataclass(frozen=True, slots=True)
class AuditFilter:
    """A filter for audit entries.

    Attributes:
        fields: The fields that are set, as they appear in a URL.
        filters: The same as keyword arguments for `list_entries`.
        errors: Errors by field. An invalid filter matches no entry.

    """

    fields: Mapping[str, str]
    filters: Mapping[str, Any]
    errors: Mapping[str, str]

    def query(self, **overrides: str) -> str:
        """Return the filter as a query string. An empty override removes its field."""
        return with_query("", self.fields, overrides)


def parse_audit_filter(session: Session, args: MultiDict[str, str]) -> AuditFilter:
    """Parse a filter. The actor and target may be an id, an email address or a name. Times are UTC."""
    fields = {
        name: text
        for name in FILTER_LABELS
        if (text := args.get(name, "").strip()[:_MAX_FILTER_LENGTH])
    }
    filters: dict[str, Any] = {}
    errors: dict[str, str] = {}
    if (action := fields.get("action")) is not None:
        if re.fullmatch(r"[a-z0-9_]+\.[a-z_.]+", action):  # Old entries have actions that are gone.
            filters["action"] = action
        else:
            errors["action"] = "Select an action from the list"
    for name in ("actor", "target"):
        if name in fields:
            filters |= _resolve_name(session, name, fields[name])
    times, time_errors = parse_times(fields, "since", "until")
    if problem := explain_empty_range(times.get("since"), times.get("until")):
        errors["until"] = problem
    return AuditFilter(fields, filters | times, errors | time_errors)


def _resolve_name(session: Session, field: str, text: str) -> dict[str, Any]:
    """Return the filter for all entries whose actor or target the list shows as `text`."""
    ids = list_ids_by_name(session, current_user.admin.tenant_id, text)
    if field == "actor":
        ids = [public_id for public_id in ids if public_id.startswith(_NAMED_IDS)]
        kinds = {label: kind for kind, label in ACTOR_LABELS.items()}
        if not ids and text in kinds:
            return {"actor_kind": kinds[text]}
    return {field: tuple(ids) if len(ids) > 1 else next(iter(ids), text)}


def describe_entry(entry: AuditEntry, names: Mapping[str, str]) -> str | None:
    """Return the entry's reason as text, or None if it only repeats the target's name."""
    reason, name = entry.reason, names.get(entry.target or "")
    if reason is None or reason == name:
        return None
    if entry.action in _ROLE_ACTIONS:
        return reason.removeprefix(f"{name}, ").replace("_", " ")
    return _REASON_LABELS.get((entry.action, reason), reason)


@blueprint.post("/audit/export")
@permission_required(Permission.AUDIT_READ)
def export(session: Session) -> Response:
    """Stream the matching entries as CSV or JSON Lines, newest first, and audit the export."""
    format_ = request.form.get("format", "")
    if format_ not in _FORMATS:
        raise InvalidInput(join_errors({"format": f"Use {' or '.join(_FORMATS)}"}))
    admin = current_user.admin
    admin.require(Permission.AUDIT_READ)
    audit_filter = parse_audit_filter(session, request.form)
    if audit_filter.errors:
        errors = {FILTER_LABELS[name]: message for name, message in audit_filter.errors.items()}
        raise InvalidInput(join_errors(errors))
    first_page = list_entries(
        session, admin.tenant_id, limit=EXPORT_BATCH_SIZE, **audit_filter.filters
    )
    summary = ", ".join(f"{name} {text}" for name, text in audit_filter.fields.items())
    reason = f"as {format_}: {summary or 'all'}"
    admin.record(session, Action.AUDIT_EXPORT, reason=reason)
    serialize, media_type = _FORMATS[format_]
    entries = _stream_entries(first_page, admin.tenant_id, audit_filter.filters)
    return attachment(serialize(entries), media_type, f"audit.{format_}")


def _stream_entries(
    first_page: pagination.Page[AuditEntry], tenant_id: bytes, filters: Mapping[str, Any]
) -> Iterator[list[AuditEntry]]:
    """Return an iterator over pages of entries, which stops if the member loses access.

    Each page after the first is read in its own transaction, so that memory use and transaction
    length stay constant. The iterator runs after the request has ended, so it cannot use `db.session`
    or `current_user`.
    """
    database, token = app_state().database, read_cookie(SESSION_COOKIE) or ""

    def read(session: Session, after: str) -> pagination.Page[AuditEntry]:
        login = resume_session(session, token, extend=False)
        if login is None or not role_allows(login.member.role, Permission.AUDIT_READ):
            return pagination.Page([])
        return list_entries(session, tenant_id, limit=EXPORT_BATCH_SIZE, token=after, **filters)

    def pages() -> Iterator[list[AuditEntry]]:
        page, sent = first_page, 0
        while page.items:
            yield page.items[: MAX_EXPORT_ENTRIES - sent]
            sent += len(page.items)
            if page.next_token is None or sent >= MAX_EXPORT_ENTRIES:
                return
            page = database.run(partial(read, after=page.next_token))

    return pages()


def _to_csv(pages: Iterator[list[AuditEntry]]) -> Iterator[str]:
    yield format_csv_header(EXPORT_COLUMNS)
    for entries in pages:
        yield "".join(format_csv_row(_serialize_entry(entry).values()) for entry in entries)


def _to_json_lines(pages: Iterator[list[AuditEntry]]) -> Iterator[bytes]:
    for entries in pages:
        yield b"".join(orjson.dumps(_serialize_entry(entry)) + b"\n" for entry in entries)


def _serialize_entry(entry: AuditEntry) -> dict[str, str | None]:
    fields = {name: getattr(entry, name) for name in EXPORT_COLUMNS}
    return {**fields, "entry_id": entry.public_id, "at": format_timestamp(entry.at)}


_FORMATS: Mapping[str, tuple[Callable[[Iterator[list[AuditEntry]]], Iterator[Any]], str]] = {
    "csv": (_to_csv, CSV_MEDIA_TYPE),
    "jsonl": (_to_json_lines, "application/jsonl"),
}
