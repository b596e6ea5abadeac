"""Claim events under a lease (visibility timeout).

Start with `_serve`. Concurrent claims get different events and do not wait for each other. A list
of claims is served with one set of statements. HTTP requests reach `serve_claims` through `exchange`,
and `claim` serves a single claim for callers inside the server.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.throttle import lock_throttles, save_throttle
from restante.errors import CursorGone
from restante.inbox.events import timeline
from restante.inbox.events.page_size import fit_page
from restante.inbox.events.rows import is_listed
from restante.inbox.events.timeline import TimelineEntry, TimelineKind
from restante.inbox.leasing import claim_id as claim_ids
from restante.inbox.leasing.claim_order import ClaimQuery, lock_last, lock_matching, lock_next
from restante.inbox.leasing.claimed_event import (
    ClaimedContent,
    estimate_size,
    load_saved,
    serialize_claimed_event,
)
from restante.inbox.leasing.in_flight import summarize_for_claims
from restante.inbox.leasing.live_claims import load_live_events
from restante.inbox.leasing.lost_leases import select_compatible
from restante.inbox.leasing.prefetch import trim_prefetched
from restante.inbox.reading.summary import (
    COUNT_CAP,
    InboxSummary,
    SummaryQuery,
    check_cursor,
    next_poll_ms,
)
from restante.inbox.state.transitions import Change, NewLease, change_states
from restante.instrumentation import EngineMetric, record_metric
from restante.lifecycle import EventRow, State, Trigger, has_passed
from restante.models.inbox import EventContent
from restante.notifications.notify import notify
from restante.permissions.principal import AnsweredByPeople, CachedProject, Principal
from restante.storage.clock import clock_offset
from restante.storage.group_commit import RunSeparately
from restante.storage.mysql.rendering import as_range
from restante.storage.statements import CompiledStatement
from restante.storage.transaction import is_retry, retry_on_duplicate

PROBE_CANDIDATES = 100


@dataclass(slots=True, kw_only=True)
class ClaimOptions:
    """The parameters of a claim.

    Attributes:
        projects: The requested projects, already checked against the agent's scopes.
        limit: The number of events that the worker starts at once.
        prefetch: How many more events may be added, to wait in the worker behind those.
        probe: Take the least recently claimed event first. The candidates are the first and the
            last `PROBE_CANDIDATES` events, so that no run of bad events can hide all others.
        probe_from_end: Of the events of one priority that were never claimed, a probe takes the
            last one first.
        probe_within_priority: A probe takes a higher priority first, even if it was claimed before.
        hold_seconds: Keep the lease for at least this long, as if it were renewed at once. The
            claimed events still show `lease_seconds`.
        claim_id: Makes the claim idempotent. A retry returns the events that it still holds.
        resumable: The worker resumes its leases if they lapse (see `events.lapses`).
        after_cursor: Only validated, together with `epoch`. Neither filters the events.
        traceparent: The trace of the claim. It is recorded in each event's timeline.
        count_cap: The number up to which the remaining claimable events are counted.
    """

    projects: tuple[CachedProject, ...]
    limit: int = 10
    prefetch: int = 0
    probe: bool = False
    probe_from_end: bool = False
    probe_within_priority: bool = False
    lease_seconds: int = 60
    hold_seconds: int = 0
    consumer: str | None = None
    claim_id: str | None = None
    resumable: bool = False
    after_cursor: int | None = None
    epoch: str | None = None
    traceparent: str | None = None
    count_cap: int = COUNT_CAP


@dataclass(slots=True, kw_only=True)
class ClaimResult:
    """The result of a claim.

    Attributes:
        events: The claimed events, each serialised as a JSON object.
        claimable: The number of events that are still claimable, up to `count_cap`.
        reason: Why the agent may not claim at the moment: `paused`, `throttled` or `in_flight`.
        throttled_until: The end of the agent's hour, if `reason` is `throttled`.
        is_held_back: The claim passed over events that its consumer may not take (see `lost_leases`).
        spent: True if the claim id was repeated or resumed, and has no live lease.
        error: Set if the request's cursor or epoch is no longer valid. Nothing was claimed then.
    """

    events: list[bytes] = field(default_factory=list)
    claim_id: str = ""
    claimable: int = 0
    next_poll_ms: int = 0
    reason: str | None = None
    throttled_until: datetime | None = None
    is_held_back: bool = False
    spent: bool = False
    error: CursorGone | None = None


class Claim:
    """An agent's claim. Serving it fills in the `events` that it takes, and its `result`."""

    def __init__(self, agent: Principal, request: ClaimOptions) -> None:
        self.agent = agent
        self.request = request
        self.id = claim_ids.ClaimId.from_request(request.claim_id, request.consumer)
        self.events: Sequence[EventRow] = ()
        self.result = ClaimResult()

    @property
    def key(self) -> claim_ids.ClaimKey:
        """The agent's id and the hash of the claim's id."""
        return self.agent.id, self.id.ref

    def lease_end(self, now: datetime) -> datetime:
        """Return the end of a lease that starts now."""
        return now + timedelta(seconds=self.request.lease_seconds)


@dataclass(slots=True)
class _Inbox:
    """The claims on one inbox.

    Attributes:
        admitted: The claims that may take new events.
        locked: The locked events, in claim order. None if the claims did not look for any.
        taken: The events that the claims have taken.
    """

    agent_id: bytes
    summary: InboxSummary
    claims: list[Claim]
    admitted: list[Claim] = field(default_factory=list)
    locked: Sequence[EventRow] | None = None
    taken: set[EventRow] = field(default_factory=set)

    @property
    def allowance(self) -> int:
        """How many more events the agent's limits let it claim."""
        return self.summary.allowance - len(self.taken)

    @property
    def has_events_to_take(self) -> bool:
        return bool(self.summary.claimable_projects) and self.allowance > 0

    @property
    def is_probed(self) -> bool:
        return any(item.request.probe for item in self.admitted)

    def count_wanted(self, request: ClaimOptions) -> int:
        """Return the most events that a claim takes. Prefetching would waste an hourly limit."""
        return request.limit + (request.prefetch if self.summary.throttle.limit is None else 0)

    def list_remaining(self, now: datetime) -> list[EventRow]:
        """Return the locked events that no claim has taken. An expired one is left to its timer."""
        return [
            row
            for row in self.locked or ()
            if row not in self.taken and not has_passed(row.expires_at, now)
        ]

    def list_taken(self, consumer: str | None) -> list[EventRow]:
        """Return the events that the claims of one consumer have taken."""
        own = [item for item in self.admitted if item.request.consumer == consumer]
        return [row for item in own for row in item.events]


def claim(session: Session, agent: Principal, request: ClaimOptions) -> ClaimResult:
    """Claim the next events in the agent's inbox. A claim that gets no events is not recorded.

    Raises:
        CursorGone: The request's cursor or epoch is no longer valid.
    """
    item = Claim(agent, request)
    serve_claims(session, [item])
    if item.result.error is not None:
        raise item.result.error
    return item.result


def serve_claims(session: Session, claims: Sequence[Claim]) -> None:
    """Serve claims in order, and fill in the result of each.

    Raises:
        RunSeparately: Two of the claims have the same claim id.
        AnsweredByPeople: People answer one of the inboxes.
    """
    if any(item.agent.answered_by_people for item in claims):
        raise AnsweredByPeople
    if len({item.key for item in claims}) < len(claims):
        raise RunSeparately
    for claims_by_inbox in _split_into_rounds(claims):
        _serve(session, claims_by_inbox)


def _serve(session: Session, claims_by_inbox: dict[bytes, list[Claim]]) -> None:
    """Lock the next events of each inbox, divide them among its claims, and write the leases."""
    inboxes = _load_inboxes(session, claims_by_inbox)
    _lock_throttles(session, inboxes)
    _admit(session, inboxes)
    now = _lock_events(session, inboxes)
    for inbox in inboxes:
        _divide_events(session, inbox, now)
    if served := [item for inbox in inboxes for item in inbox.admitted if item.events]:
        _grant_leases(session, served, now)
        _serialize_events(session, served, now)
    for inbox in inboxes:
        _free_unused_claim_ids(session, inbox)
        _count_against_throttle(session, inbox)
        _complete_results(session, inbox)


def _split_into_rounds(claims: Sequence[Claim]) -> Iterator[dict[bytes, list[Claim]]]:
    """Yield the claims by inbox, so that those on one inbox name the same projects.

    SKIP LOCKED does not skip a transaction's own locks. Claims on the same inbox therefore lock
    their events together. A claim on other projects of that inbox gets a later round.
    """
    while claims:
        by_inbox: dict[bytes, list[Claim]] = {}
        later: list[Claim] = []
        for item in claims:
            same = by_inbox.setdefault(item.agent.id, [])
            fits = not same or same[0].request.projects == item.request.projects
            (same if fits else later).append(item)
        yield by_inbox
        claims = later


def _load_inboxes(session: Session, claims_by_inbox: dict[bytes, list[Claim]]) -> list[_Inbox]:
    """Run the inboxes' due timers, and read their limits and counts without locks."""
    queries, wanted = [], {}
    for agent_id, claims in claims_by_inbox.items():
        wanted[agent_id] = sum([item.request.limit + item.request.prefetch for item in claims])
        cap = wanted[agent_id] + max([item.request.count_cap for item in claims])
        queries.append(SummaryQuery(agent_id, claims[0].request.projects, cap))
    summaries = summarize_for_claims(session, queries, wanted)
    return [_Inbox(id_, summaries[id_], claims) for id_, claims in claims_by_inbox.items()]


def _lock_throttles(session: Session, inboxes: Sequence[_Inbox]) -> None:
    """Lock and reread the counts of the agents that have `max_claims_per_hour`."""
    limited = {
        inbox.agent_id: inbox
        for inbox in inboxes
        if inbox.summary.throttle.limit is not None and inbox.has_events_to_take
    }
    if limited:
        for agent_id, throttle in lock_throttles(session, limited).items():
            limited[agent_id].summary = limited[agent_id].summary._replace(throttle=throttle)


def _admit(session: Session, inboxes: Sequence[_Inbox]) -> None:
    """Answer the claims that may not take new events, and admit the others."""
    repeats = _list_repeats(session, inboxes)
    for inbox in inboxes:
        summary = inbox.summary
        for item in inbox.claims:
            request, result = item.request, item.result
            try:
                check_cursor(session, inbox.agent_id, summary, request.after_cursor, request.epoch)
            except CursorGone as error:
                result.error = error
                continue
            if request.claim_id is not None and (item.key in repeats or item.id.is_generated):
                result.events = load_live_events(
                    session, inbox.agent_id, request.projects, summary.now, claim_ref=item.id.ref
                )
                result.spent = not result.events
            elif summary.paused:
                result.reason = "paused"
            else:
                inbox.admitted.append(item)


def _list_repeats(session: Session, inboxes: Sequence[_Inbox]) -> set[claim_ids.ClaimKey]:
    """Return the claims whose id is known to have taken events before.

    Repeats are rare, so most claims save this query. If an inbox has events to take, `_lock_events`
    inserts its claims' ids. For a repeat, that INSERT fails, and the retried transaction finds the
    id here. The lookup follows the summary, so it sees the claim of any events that the summary lacks.
    """
    to_check = [i for i in inboxes if is_retry(session) or not i.has_events_to_take]
    keys = [item.key for inbox in to_check for item in inbox.claims if item.request.claim_id]
    return claim_ids.list_recorded(session, keys)


def _lock_events(session: Session, inboxes: Sequence[_Inbox]) -> datetime:
    """Lock as many events as the admitted claims may take, and return the database's time."""
    active = [inbox for inbox in inboxes if inbox.admitted and inbox.has_events_to_take]
    keys = [item.key for inbox in active for item in inbox.admitted if item.request.claim_id]
    queries = []
    for inbox in active:
        wanted = sum([inbox.count_wanted(item.request) for item in inbox.admitted])
        count = min(wanted, inbox.allowance)
        if inbox.is_probed:
            count = max(count, PROBE_CANDIDATES)
        queries.append(ClaimQuery(inbox.agent_id, inbox.summary.claimable_projects, count))
    with retry_on_duplicate():  # Record the ids first, so that a concurrent repeat waits here.
        claim_ids.record_claim_ids(session, keys, inboxes[0].summary.now)
        locked = lock_next(session, queries)
    for inbox, query in zip(active, queries, strict=True):
        inbox.locked = first = locked[inbox.agent_id]
        if inbox.is_probed and len(first) == query.limit:
            last = lock_last(session, query._replace(limit=PROBE_CANDIDATES), excluding=first)
            inbox.locked = [*first, *last]
    times = [row.read_at for rows in locked.values() for row in rows]
    return max(times) + clock_offset(session) if times else inboxes[0].summary.now


def _divide_events(session: Session, inbox: _Inbox, now: datetime) -> None:
    """Give each admitted claim the next locked events that it may take."""
    for item in inbox.admitted:
        if inbox.allowance <= 0:
            item.result.reason = "in_flight"
            continue
        wanted = trim_prefetched(_choose_events(session, inbox, item, now), item.request.limit)
        item.events = fit_page(wanted, estimate_size)
        inbox.taken.update(item.events)
    # Concurrent claims have skipped the rest, so they must be told to try again. If all events
    # were held back, that would only repeat these claims, and the others poll after a second.
    if inbox.taken:
        for project_id in {row.project_id for row in inbox.list_remaining(now)}:
            notify(session, inbox.agent_id, project_id)


def _choose_events(session: Session, inbox: _Inbox, item: Claim, now: datetime) -> list[EventRow]:
    """Return the next events for a claim. Lock further ones in place of any that are held back."""
    request, queue = item.request, inbox.list_remaining(now)
    count = min(inbox.count_wanted(request), inbox.allowance)
    selection = select_compatible(
        session,
        _sort_for_probe(queue, request) if request.probe else queue,
        count,
        consumer=request.consumer or "",
        taken=inbox.list_taken(request.consumer),
    )
    missing = count - len(selection.events)
    if selection.passing is None or not missing:
        return selection.events
    item.result.is_held_back = True
    locked = {row.sequence_number: row for row in inbox.locked or ()}
    query = ClaimQuery(inbox.agent_id, inbox.summary.claimable_projects, missing)
    further = lock_matching(session, query, selection.passing, excluding=locked)
    inbox.locked = [*locked.values(), *further]
    return [*selection.events, *(row for row in further if not has_passed(row.expires_at, now))]


def _sort_for_probe(rows: Sequence[EventRow], request: ClaimOptions) -> list[EventRow]:
    queue = sorted(
        reversed(rows) if request.probe_from_end else rows,
        key=lambda row: (bool(row.claimed_at), row.claimed_at, row.rank),
    )
    if request.probe_within_priority:
        queue.sort(key=lambda row: row.rank)
    return queue


def _free_unused_claim_ids(session: Session, inbox: _Inbox) -> None:
    """Free the ids of the claims that looked for events and got none, and count the miss."""
    if inbox.locked is None:
        return
    for item in inbox.admitted:
        if item.request.claim_id and not item.events:
            claim_ids.delete_claim_id(session, item.key)
    if not inbox.taken:
        record_metric(session, EngineMetric.CLAIMED_NOTHING)


def _grant_leases(session: Session, claims: Sequence[Claim], now: datetime) -> None:
    """Lease the events that the claims have taken, and record the claims' traces."""
    changes, traces = [], []
    for item in claims:
        consumer, trace = item.request.consumer, item.request.traceparent
        end = max(item.lease_end(now), now + timedelta(seconds=item.request.hold_seconds))
        lease = NewLease(consumer or "", item.id.ref, now, end, item.request.resumable)
        changes += [Change(row, Trigger.CLAIM, State.CLAIMED, end, lease) for row in item.events]
        if trace is not None:
            kind = TimelineKind.CLAIMED
            traces += [
                TimelineEntry(row.event_id, kind, row.claim_generation + 1, consumer, trace)
                for row in item.events
            ]
    change_states(session, changes, {}, now)
    timeline.add_entries(session, traces, now)


def _serialize_events(session: Session, claims: Sequence[Claim], now: datetime) -> None:
    """Load the content of the claimed events, and add the events to the results as JSON."""
    listed = [
        {"recipient": item.agent.id, "numbers": as_range([e.sequence_number for e in item.events])}
        for item in claims
    ]
    contents = {
        (content.recipient_id, content.sequence_number): content
        for content in _CONTENT.rows_merged(session, listed)
    }
    saved = load_saved(session, [row for item in claims for row in item.events])
    for item in claims:
        lease_end = item.lease_end(now)
        item.result.events = [
            serialize_claimed_event(
                row,
                contents[row.recipient_id, row.sequence_number],
                saved.get(row.event_id, ()),
                generation=row.claim_generation + 1,
                attempts=row.attempts + 1,
                lease_end=lease_end,
                now=now,
            )
            for row in item.events
        ]


def _count_against_throttle(session: Session, inbox: _Inbox) -> None:
    summary = inbox.summary
    if inbox.taken and summary.throttle.limit is not None:
        inbox.summary = summary._replace(
            throttle=summary.throttle.add(len(inbox.taken), summary.now)
        )
        save_throttle(session, inbox.agent_id, inbox.summary.throttle)


def _complete_results(session: Session, inbox: _Inbox) -> None:
    """Tell each claim what is left, and when to ask again."""
    summary = inbox.summary
    for item in inbox.claims:
        result = item.result
        if result.reason == "in_flight" and summary.throttled_until is not None:
            result.reason = "throttled"  # Of the two limits, this one lasts longer.
            result.throttled_until = summary.throttled_until
        result.claim_id = item.id.text if result.events or result.spent else item.id.unused_text
        if not summary.paused:
            result.claimable = min(summary.claimable(len(inbox.taken)), item.request.count_cap)
        has_events = bool(result.events or result.claimable)
        result.next_poll_ms = next_poll_ms(session, inbox.agent_id, summary, has_events=has_events)


_IS_LISTED = is_listed(EventContent.__table__)
_CONTENT = CompiledStatement(
    select(*EventContent.__table__.c[ClaimedContent._fields]).where(*_IS_LISTED), ClaimedContent
)
