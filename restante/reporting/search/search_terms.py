"""Find event titles, types, senders, correlation IDs, ordering keys and errors by a part of them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

import orjson
from sqlalchemy import String, cast, select
from sqlalchemy.orm import QueryableAttribute, Session

from restante.accounts.admin import AdminCaller
from restante.accounts.tenants import load_redacted_paths
from restante.ids import Prefix, encode_id
from restante.inbox.events.publication import hash_key
from restante.inbox.events.rows import join_content
from restante.inbox.reading.event_filter import EventFilter
from restante.lifecycle import Status
from restante.models.inbox import (
    EventContent,
    EventCorrelation,
    EventFailure,
    InboxEvent,
    ScheduledEvent,
)
from restante.models.types import AnySelect
from restante.permissions.roles import Permission
from restante.reporting.search.event_search import (
    build_table_scan,
    select_in_order,
    select_unarrived,
)
from restante.storage import pagination, search_steps
from restante.storage.search_steps import (
    Position,
    Progress,
    Resume,
    Scan,
    parse_position,
    serialize_position,
)
from restante.storage.text import contains_text

SUGGESTION_SCAN_LIMIT = 500
"""The number of newest events whose types and senders a filter suggests."""
_FIELDS = ("type", "sender", "correlation_id", "ordering_key")


class EventValues(NamedTuple):
    """The values that a search has found so far.

    Attributes:
        by_field: The matches for `type`, `sender`, `correlation_id` and `ordering_key`.
        titles: The matching titles by public event id, newest first, and then the scheduled ones.
        failed_ids: For each cause of failure that matches, the id of one of its events.
        next_token: Leads to the events that have not been searched, if there are any.
        has_new_values: The last step has found something.
    """

    by_field: dict[str, list[str]]
    titles: dict[str, str]
    failed_ids: list[bytes]
    next_token: str | None
    progress: Progress
    has_new_values: bool


class _Collector:
    """Collects the values that contain a text, and the first event that has each of them."""

    def __init__(self, session: Session, text: str, max_titles: int) -> None:
        self._session, self._text, self._max_titles = session, text, max_titles
        self.values = {field: set[str]() for field in _FIELDS}
        self.titles: dict[str, str] = {}
        self.failed_ids: dict[str, bytes] = {}
        self.event_ids: set[bytes] = set()

    def search(self, events: AnySelect) -> None:
        """Search the events that a query of a scan selects."""
        if ScheduledEvent.__table__ in events.get_final_froms():
            self._search_envelopes(events, ScheduledEvent.sender, ScheduledEvent.envelope)
        else:
            self._search_envelopes(join_content(events), InboxEvent.sender, EventContent.envelope)
            self._search_errors(events)

    def _search_envelopes(
        self,
        events: AnySelect,
        sender: QueryableAttribute[str],
        envelope: QueryableAttribute[bytes],
    ) -> None:
        may_match = contains_text(cast(envelope, String), orjson.dumps(self._text)[1:-1].decode())
        for row in self._session.execute(events.add_columns(sender, envelope).where(may_match)):
            fields = orjson.loads(row.envelope) | {"sender": row.sender}
            for field, found in self.values.items():
                if fields[field] not in found and self._matches(fields[field]):
                    found.add(fields[field])
                    self.event_ids.add(row.event_id)
            if len(self.titles) < self._max_titles and self._matches(fields.get("title")):
                self.titles[encode_id(Prefix.EVENT, row.event_id)] = fields["title"]
                self.event_ids.add(row.event_id)

    def _search_errors(self, events: AnySelect) -> None:
        failure = EventFailure
        query = (
            events.add_columns(failure.failure_signature)
            .join(failure, failure.event_id == InboxEvent.event_id)
            .where(
                contains_text(failure.code, self._text) | contains_text(failure.message, self._text)
            )
            .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        )
        for row in self._session.execute(query):
            self.event_ids.add(self.failed_ids.setdefault(row.failure_signature, row.event_id))

    def _matches(self, value: str | None) -> bool:
        return value is not None and self._text.casefold() in value.casefold()


def list_recent_terms(session: Session, admin: AdminCaller, *, limit: int) -> dict[str, list[str]]:
    """Return up to `limit` values of `type` and of `sender` from the newest events, sorted."""
    admin.require(Permission.EVENTS_READ)
    events = select_in_order(admin.tenant_id, EventFilter()).limit(SUGGESTION_SCAN_LIMIT)
    newest = events.with_only_columns(InboxEvent.type, InboxEvent.sender).subquery()
    rows = session.execute(select(newest).distinct()).mappings().all()
    return {name: sorted({row[name] for row in rows})[:limit] for name in ("type", "sender")}


def rank_matches(text: str, values: Iterable[str]) -> list[str]:
    """Return the values that contain `text` in any case: equal ones first, then by its position."""
    wanted = text.casefold()
    return sorted(
        {value for value in values if wanted in value.casefold()},
        key=lambda value: (value.casefold() != wanted, value.casefold().find(wanted), value),
    )


def _build_scans(session: Session, admin: AdminCaller) -> list[Scan]:
    """Return the history, the scheduled events, and those that were cancelled before they were due."""
    unarrived = select_unarrived(admin.tenant_id)
    by_id = select(*unarrived.selected_columns).where(
        (ScheduledEvent.tenant_id == admin.tenant_id).is_(True),
        ScheduledEvent.due_at.is_(None).is_(True),
    )
    return [
        build_table_scan(session, admin, EventFilter()),
        build_table_scan(session, admin, EventFilter(status=Status.SCHEDULED)),
        Scan(list_key=(), rows=unarrived, rows_by_id=by_id, order=("id",)),
    ]


def load_event_values(
    session: Session,
    admin: AdminCaller,
    text: str,
    *,
    limit: int,
    token: str | None = None,
    resume: Resume | None = None,
) -> EventValues:
    """Take one step of a search, and return up to `limit` matching values for each envelope field.

    A step examines the next events of each of the lists in `_build_scans`. The page is full
    once `limit` events have had a new value. Case is ignored. A complete correlation ID is found
    at once, however old its events are. The other arguments are those of `search_steps.search_page`.

    Raises:
        PageTokenInvalid: A token does not belong to this search.
    """
    scans = _build_scans(session, admin)
    max_titles = 0 if load_redacted_paths(session, admin) else limit  # Any rule hides titles.
    found = _Collector(session, text, max_titles)
    # A page token is the token of a search that has not found anything yet.
    list_key = ("event values", str(len(scans)), admin.tenant_id.hex(), text)
    state = pagination.decode(session, list_key, resume.token if resume else token)
    known_ids, searched, positions = state or ([], 0, [None] * len(scans))
    known = {bytes.fromhex(event_id) for event_id in known_ids}
    ends: list[Position | None] = []
    for scan, after in zip(scans, map(parse_position, positions), strict=True):
        if known:
            found.search(scan.select_by_ids(known))
        end = None
        if state is None or after is not None:
            events, end = scan.limit_to_step(session, after)
            found.search(events)
        ends.append(end)
    exact = select(EventCorrelation.event_id).filter_by(
        tenant_id=admin.tenant_id, correlation_hash=hash_key(text)
    )
    if session.scalar(exact.limit(1)) is not None:
        found.values["correlation_id"].add(text)

    next_token, progress = None, Progress()
    if end := next(filter(None, ends), None):
        positions = [serialize_position(each) for each in ends]
        next_token = pagination.encode(session, list_key, [[], 0, positions])
        if len(found.event_ids) < limit:
            searched += search_steps.SCAN_LIMIT
            state = [sorted(found.event_ids), searched, positions]
            progress = Progress(pagination.encode(session, list_key, state), searched, end.at)
    return EventValues(
        {field: rank_matches(text, values)[:limit] for field, values in found.values.items()},
        found.titles,
        list(found.failed_ids.values())[:limit],
        next_token,
        progress,
        has_new_values=found.event_ids != known,
    )
