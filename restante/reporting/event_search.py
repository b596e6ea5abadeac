"""Search a tenant's events with filters (decision record 0021).

A search walks the most selective index of `search_entry`, newest first, and checks each event
against all filters. It adds the events that are not indexed yet, and those whose indexed state may
be out of date. Archived events are not searched.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import islice
from typing import Any

import orjson
from sqlalchemy import (
    ColumnElement,
    FromClause,
    Select,
    and_,
    case,
    false,
    func,
    select,
    true,
    union_all,
)

from restante.accounts.operators import Administrator
from restante.inbox import indexes
from restante.inbox.page_size import CONTENT_COLUMNS, without_columns
from restante.inbox.rows import join_content, select_by_event_id, select_by_pk
from restante.inbox.search_index import TermKind, fold_key, hash_term, read_sender, use_index
from restante.lifecycle import STATUS_BY_STATE, State, Status, effective_state
from restante.permissions.roles import Permission
from restante.quarantine.causes import select_latest_failures
from restante.quarantine.selection import FailureFilter
from restante.reporting.event_filter import EventFilter, EventKey
from restante.reporting.key_scan import KEY_FIELDS, entry_contains, entry_starts_with, limit_to_step
from restante.reporting.unindexed_events import find_unindexed
from restante.session import Session
from restante.storage import pagination
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.loading import count_rows
from restante.storage.tables.accounts import project
from restante.storage.tables.inbox import agent_inbox, event_content, lease_entry, scheduled_event
from restante.storage.tables.search import search_entry

SCAN_LIMIT = 5_000
"""The number of index entries that one page may examine. Only combined filters need that many."""
CHUNK_SIZE = 500
COUNT_CAP = 2_000
"""The number of entries that are counted to compare the indexes of combined filters."""
RECENT_CHANGES = 200
"""The number of pending events, and of claimed ones, that a status filter checks for a change."""
RECENT_FAILURES = 30
"""The same for quarantined events. The index misses only those that failed while it added them."""
PREFIX_MATCHES = 200
"""The number of events that are looked up by the start of a key, however old they are."""
_CHANGED_BY_CONSUMERS = (State.CLAIMABLE, State.CLAIMED, State.COMPLETED)
"""The states that reach the index only through the background job."""

_Candidate = tuple[EventKey, bool]
"""An examined event, and whether it matches."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ListedEvent:
    """An event in the tenant-wide list. A scheduled event has no sequence number."""

    key: EventKey
    event_id: str
    recipient_id: str
    sequence_number: int | None
    status: Status
    type: str
    project: str
    sender: str
    correlation_id: str | None
    ordering_key: str | None
    attempts: int
    max_attempts: int
    available_at: datetime


@dataclass(frozen=True, slots=True)
class Matches:
    """The result of one step of a search.

    Attributes:
        resume_after: Where the next step starts, or None if there are no more events.
        reached_limit: The step ended because it had examined as many entries as it may.
        omits_recent: The index is so far behind that some recent events were not searched.
        may_lag: Too many events are open to check them all for a recent claim, release or ack.
    """

    keys: list[EventKey]
    resume_after: EventKey | None = None
    reached_limit: bool = False
    omits_recent: bool = False
    may_lag: bool = False


@dataclass(frozen=True, slots=True)
class EventPage:
    """A page of events.

    Attributes:
        searched_to: The time that the search reached, if a limit ended the page early.
        omits_recent: See `Matches`.
        may_lag: See `Matches`.
    """

    events: list[ListedEvent]
    next_page_token: str | None = None
    searched_to: datetime | None = None
    omits_recent: bool = False
    may_lag: bool = False


def list_tenant_events(
    session: Session,
    administrator: Administrator,
    filters: EventFilter,
    *,
    limit: int,
    token: str | None = None,
) -> EventPage:
    """Return a page of the matching events, newest first, or soonest first if they are scheduled.

    Raises:
        PageTokenInvalid: The token does not belong to this list.
    """
    after = decode_position(session, administrator, filters, token)
    found = find_matches(session, administrator, filters, limit=limit, after=after)
    return EventPage(
        load_events(session, filters, found.keys),
        encode_position(session, administrator, filters, found.resume_after),
        found.resume_after.available_at if found.resume_after and found.reached_limit else None,
        found.omits_recent,
        found.may_lag,
    )


def find_matches(
    session: Session,
    administrator: Administrator,
    filters: EventFilter,
    *,
    limit: int,
    after: EventKey | None,
    scan_limit: int | None = None,
) -> Matches:
    """Return the keys of up to `limit` matching events that follow `after`.

    It examines up to `scan_limit` entries, or by default SCAN_LIMIT.
    """
    administrator.require(Permission.EVENTS_READ)
    now = database_now(session)
    search = _Search(session, administrator, filters, limit, scan_limit or SCAN_LIMIT, after, now)
    return search.find_scheduled() if filters.status is Status.SCHEDULED else search.find()


def widen_unknown_keys(
    session: Session, administrator: Administrator, filters: EventFilter
) -> EventFilter:
    """Make a correlation ID or ordering key match partially if no event has exactly that value."""

    def is_known(field: str) -> bool:
        exact = EventFilter(**{field: getattr(filters, field)})
        return any(
            find_matches(session, administrator, each, limit=1, after=None).keys
            for each in (exact, replace(exact, status=Status.SCHEDULED))
        )

    unknown = (field for field in KEY_FIELDS if getattr(filters, field) and not is_known(field))
    return replace(filters, partial=tuple(unknown))


def encode_position(
    session: Session, administrator: Administrator, filters: EventFilter, key: EventKey | None
) -> str | None:
    """Return the token of the page that follows `key`, or None if `key` is None."""
    if key is None:
        return None
    return pagination.encode(session, _list_key(administrator, filters), list(key))


def decode_position(
    session: Session, administrator: Administrator, filters: EventFilter, token: str | None
) -> EventKey | None:
    """Return the position in a page token, or raise PageTokenInvalid."""
    position = pagination.decode(session, _list_key(administrator, filters), token)
    return position and EventKey(datetime.fromisoformat(position[0]), bytes.fromhex(position[1]))


def _list_key(administrator: Administrator, filters: EventFilter) -> tuple[str, ...]:
    # A relative range such as "the last hour" moves between pages.
    return "events", administrator.tenant_id.hex(), repr(replace(filters, since=None))


def load_events(
    session: Session, filters: EventFilter, keys: Sequence[EventKey]
) -> list[ListedEvent]:
    """Load the events that `find_matches` has found, leaving out those that have moved since."""
    if not keys:
        return []
    table, query = agent_inbox, _EVENTS
    if filters.status is Status.SCHEDULED:
        table, query = scheduled_event, without_columns(select(scheduled_event), CONTENT_COLUMNS)
    listed = table.c.event_id.in_([key.event_id for key in keys])
    rows = {row.event_id: row for row in session.execute(query.where(listed))}
    now = database_now(session)
    return [_build_event(key, row, now) for key in keys if (row := rows.get(key.event_id))]


_EVENTS = join_content(select_by_event_id(agent_inbox, event_content.c.envelope))


def _build_event(key: EventKey, row: Any, now: datetime) -> ListedEvent:
    envelope = orjson.loads(row.envelope)
    return ListedEvent(
        key=key,
        event_id=encode_id(Prefix.EVENT, row.event_id),
        recipient_id=encode_id(Prefix.AGENT, row.recipient_id),
        sequence_number=getattr(row, "sequence_number", None),
        status=STATUS_BY_STATE[effective_state(row, now)],
        type=envelope["type"],
        project=envelope["project"],
        sender=read_sender(envelope),
        correlation_id=envelope["correlation_id"],
        ordering_key=envelope["ordering_key"],
        attempts=getattr(row, "attempts", 0),
        max_attempts=row.max_attempts,
        available_at=row.available_at,
    )


@dataclass(frozen=True, slots=True)
class _Search:
    """The queries of one step of a search. Each returns at most one key more than `limit`."""

    session: Session
    administrator: Administrator
    filters: EventFilter
    limit: int
    scan_limit: int
    after: EventKey | None
    now: datetime

    def find(self) -> Matches:
        if self.filters.cause is not None:
            failures = self._select_failures(COUNT_CAP)
            if count_rows(self.session, failures) < COUNT_CAP:
                return self._build_matches(self._match_ids(failures), None)
        tenant_id = self.administrator.tenant_id
        unindexed = find_unindexed(self.session, tenant_id, self.filters.recipient_id)
        keys: set[EventKey] = set()
        for condition in unindexed.conditions():
            keys.update(self._match(select_by_pk(*_KEY_COLUMNS).where(condition)))
        name, condition = self._choose_index()
        if self.filters.partial:
            indexed, horizon = self._scan_keys(name, condition)
        else:
            candidates = self._walk(lambda after, size: self._scan(name, condition, after, size))
            indexed, horizon = self._collect(candidates)
        keys.update(indexed)
        may_lag = False
        if name == "state":
            # An event that is older than a full page cannot be on it.
            oldest = indexed[-1] if len(indexed) > self.limit else horizon
            changed, may_lag = self._find_recent_changes(oldest)
            keys.update(changed)
        newest = sorted((key for key in keys if horizon is None or key >= horizon), reverse=True)
        matches = self._build_matches(newest, horizon)
        if self.filters.partial and matches.reached_limit and self.after is None:
            with_older = sorted({*matches.keys, *self._find_by_prefix()}, reverse=True)
            matches = replace(matches, keys=with_older[: self.limit])
        return replace(matches, omits_recent=unindexed.is_partial, may_lag=may_lag)

    def find_scheduled(self) -> Matches:
        event, filters = scheduled_event.c, self.filters
        project_ids = self.session.scalars(self._select_projects()).all()
        matches = case((and_(true(), *filters.conditions(scheduled_event, self.now)), 1), else_=0)
        query = select(event.due_at, event.event_id, matches).where(event.due_at.is_not(None))

        def walk(scope: ColumnElement[bool], index: str) -> Iterator[_Candidate]:
            hint = f"FORCE INDEX (ix_restante_scheduled_event_{index}_due_at_event_id)"
            return self._walk(
                lambda after, size: (
                    query.with_hint(scheduled_event, hint, "mysql")
                    .where(scope, *filters.in_range(scheduled_event, after))
                    .order_by(event.due_at, event.event_id)
                    .limit(size)
                )
            )

        if filters.recipient_id is not None:
            in_inbox = event.recipient_id == filters.recipient_id
            walks = [walk(in_inbox & event.project_id.in_(project_ids), "recipient_id")]
        else:
            wanted = (each for each in project_ids if filters.project_id in (None, each))
            walks = [walk(event.project_id == each, "project_id") for each in wanted]
        return self._build_matches(*self._collect(heapq.merge(*walks)))

    def _build_matches(self, keys: list[EventKey], horizon: EventKey | None) -> Matches:
        if len(keys) > self.limit:
            return Matches(keys[: self.limit], keys[self.limit - 1])
        return Matches(keys, horizon, reached_limit=horizon is not None)

    def _walk(self, build: Callable[[EventKey | None, int], Select[Any]]) -> Iterator[_Candidate]:
        """Yield the rows of the query that `build` returns for a position and a number of rows."""
        after, size = self.after, min(self.limit + 1, CHUNK_SIZE)
        while True:
            rows = self.session.execute(build(after, size)).all()
            for at, event_id, matches in rows:
                after = EventKey(at, event_id)
                yield after, bool(matches)
            if len(rows) < size:
                return
            size = CHUNK_SIZE

    def _collect(self, candidates: Iterable[_Candidate]) -> tuple[list[EventKey], EventKey | None]:
        """Return the first matches, and the last key examined if `scan_limit` ended the scan."""
        keys, last, remaining = [], None, iter(candidates)
        for last, matches in islice(remaining, self.scan_limit):
            if matches:
                keys.append(last)
            if len(keys) > self.limit:
                return keys, None
        return keys, None if next(remaining, None) is None else last

    def _choose_index(self) -> tuple[str, ColumnElement[bool]]:
        """Return the name and condition of the index that has the fewest entries for the filter."""
        entry, filters, tenant_id = search_entry.c, self.filters, self.administrator.tenant_id
        in_tenant = entry.tenant_id == tenant_id
        choices: dict[str, ColumnElement[bool]] = {}
        for name in KEY_FIELDS:
            if (key := getattr(filters, name)) and name not in filters.partial:
                choices[name] = in_tenant & (entry[name] == fold_key(key))
        for kind in TermKind:
            if value := getattr(filters, kind):
                choices[kind] = entry[f"{kind}_hash"] == hash_term(tenant_id, kind, value)
        if filters.recipient_id is not None:
            choices["inbox"] = entry.recipient_id == filters.recipient_id
        if filters.project_id is not None:
            choices["project"] = entry.project_id == filters.project_id
        if (state := self._indexed_state()) is not None:
            choices["state"] = in_tenant & (entry.state == state.value)
        if len(choices) < 2:
            return next(iter(choices.items()), ("time", in_tenant))
        sizes = {name: self._measure(name, condition) for name, condition in choices.items()}
        if min(count for name, (count, _) in sizes.items() if name != "state") < COUNT_CAP:
            choices.pop("state", None)  # It is the only index that can be out of date.
        return min(choices.items(), key=lambda choice: sizes[choice[0]])

    def _measure(self, index: str, condition: ColumnElement[bool]) -> tuple[int, datetime]:
        """Count up to COUNT_CAP entries. Of two full indexes, the better one reaches further back."""
        entries = self._select_entries(index, condition, self.after, COUNT_CAP)
        at = entries.with_only_columns(search_entry.c.available_at).subquery().c.available_at
        count, oldest = self.session.execute(select(func.count(), func.min(at))).one()
        return count, oldest or self.now

    def _indexed_state(self) -> State | None:
        status = self.filters.status if self.filters.cause is None else Status.QUARANTINED
        return next((state for state, each in STATUS_BY_STATE.items() if each is status), None)

    def _select_entries(
        self, index: str, condition: ColumnElement[bool], after: EventKey | None, limit: int
    ) -> Select[Any]:
        entry = search_entry.c
        return (
            select(entry.event_id)
            .with_hint(search_entry, use_index(index), "mysql")
            .where(condition, *self.filters.in_range(search_entry, after))
            .order_by(entry.available_at.desc(), entry.event_id.desc())
            .limit(limit)
        )

    def _scan(
        self, index: str, condition: ColumnElement[bool], after: EventKey | None, limit: int
    ) -> Select[Any]:
        entry, query = search_entry.c, self._select_entries(index, condition, after, limit)
        return query.with_only_columns(
            entry.available_at, entry.event_id, self._entry_matches(search_entry)
        )

    def _scan_keys(
        self, index: str, condition: ColumnElement[bool]
    ) -> tuple[list[EventKey], EventKey | None]:
        """Return the same as `_collect`, for a filter with a part of a key."""
        entries = self._select_entries(index, condition, self.after, self.limit + 1)
        step, horizon = limit_to_step(self.session, entries, is_first=self.after is None)
        parts = (
            entry_contains(step, name, getattr(self.filters, name)) for name in self.filters.partial
        )
        query = (
            select(step.c.available_at, step.c.event_id)
            .where(
                case((and_(*parts), self._entry_matches(step)), else_=false())
            )  # Reads few events.
            .order_by(step.c.available_at.desc(), step.c.event_id.desc())
            .limit(self.limit + 1)
        )
        keys = [EventKey(*row) for row in self.session.execute(query)]
        return keys, None if len(keys) > self.limit else horizon

    def _find_by_prefix(self) -> list[EventKey]:
        entry, name = search_entry.c, self.filters.partial[0]
        return self._match_ids(
            select(entry.event_id)
            .with_hint(search_entry, use_index(name), "mysql")
            .where(
                entry.tenant_id == self.administrator.tenant_id,
                entry_starts_with(name, getattr(self.filters, name)),
            )
            .limit(PREFIX_MATCHES)
        )

    def _entry_matches(self, entries: FromClause) -> ColumnElement[bool]:
        is_match = select(agent_inbox.c.event_id).where(
            indexes.is_event_of(entries),
            entries.c.tenant_id == self.administrator.tenant_id,
            *self.filters.conditions(agent_inbox, self.now),
        )
        return is_match.correlate(entries).scalar_subquery().is_not(None)

    def _find_recent_changes(self, oldest: EventKey | None) -> tuple[list[EventKey], bool]:
        """Return the matches that have another state in the index, and whether more may exist."""
        entry, wanted = search_entry.c, self._indexed_state()
        if wanted is State.QUARANTINED:
            return self._match_ids(self._select_failures(RECENT_FAILURES)), False
        if wanted is State.CLAIMED:
            leases = self._select_leases()
            is_partial = count_rows(self.session, leases.limit(RECENT_CHANGES + 1)) > RECENT_CHANGES
            return self._match_ids(leases.limit(RECENT_CHANGES)), is_partial
        parts, is_partial = [], False
        for state in (each for each in (State.CLAIMABLE, State.CLAIMED) if each is not wanted):
            is_open = (entry.tenant_id == self.administrator.tenant_id) & (
                entry.state == state.value
            )
            if oldest is not None:
                is_open &= entry.available_at >= oldest.available_at
            newest = self._select_entries("state", is_open, self.after, RECENT_CHANGES + 1)
            if count_rows(self.session, newest) <= RECENT_CHANGES:
                parts.append(newest)
            else:  # Consumers work at the old end of a backlog, or at the new end if they keep up.
                half, is_partial = newest.limit(RECENT_CHANGES // 2), True
                parts += half, half.order_by(None).order_by(entry.available_at, entry.event_id)
        ids = select(union_all(*(select(part.subquery().c.event_id) for part in parts)).subquery())
        return self._match_ids(ids), is_partial and wanted in _CHANGED_BY_CONSUMERS

    def _select_leases(self) -> Select[Any]:
        leases = indexes.select_events(lease_entry, agent_inbox.c.event_id)
        if self.filters.recipient_id is not None:
            leases = leases.where(lease_entry.c.recipient_id == self.filters.recipient_id)
        return leases.where(lease_entry.c.project_id.in_(self._select_projects()))

    def _select_failures(self, limit: int) -> Select[Any]:
        by_cause = FailureFilter(failure_signature=self.filters.cause)
        return select_latest_failures(self.administrator, by_cause, limit)

    def _select_projects(self) -> Select[Any]:
        tenant_id = self.administrator.tenant_id
        return select(project.c.project_id).where(project.c.tenant_id == tenant_id)

    def _match_ids(self, ids: Select[Any]) -> list[EventKey]:
        listed = ids.subquery()
        query = select_by_event_id(*_KEY_COLUMNS).prefix_with("STRAIGHT_JOIN", dialect="mysql")
        return self._match(
            query.join_from(listed, agent_inbox, agent_inbox.c.event_id == listed.c.event_id)
        )

    def _match(self, query: Select[Any]) -> list[EventKey]:
        rows = self.session.execute(
            query.where(
                *self.filters.in_range(agent_inbox, self.after),
                *self.filters.conditions(agent_inbox, self.now),
            )
            .distinct()
            .order_by(*(column.desc() for column in _KEY_COLUMNS))
            .limit(self.limit + 1)
        )
        return [EventKey(*row) for row in rows]


_KEY_COLUMNS = (agent_inbox.c.available_at, agent_inbox.c.event_id)
