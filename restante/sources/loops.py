"""Stop an agent that answers its own messages in an issue or a pull request.

A provider does not say what caused a delivery. So a delivery counts as a round if it closely follows
a run for the same issue. Other deliveries are not counted, because every steady source has such rounds.

A busy issue has them too, but only a loop ends when the agent is idle. After 50 deliveries,
new events are therefore delayed. A delivery that arrives although the agent has been idle ends the
delay and the count. If a short and then a long delay pass without one, further events start in
quarantine.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta

import orjson
from sqlalchemy.orm import Session

from restante.context import context
from restante.inbox.events.publication import Publication, Published
from restante.inbox.events.rows import select_by_event_id
from restante.inbox.publishing.idempotency import lock_value, store_result
from restante.inbox.publishing.publish import publish
from restante.inbox.state.deliver_now import deliver_scheduled
from restante.lifecycle import State
from restante.models.inbox import EventRun, InboxEvent
from restante.permissions.principal import Principal
from restante.storage.clock import database_now, to_unix_time

MAX_DELIVERIES, MIN_ROUNDS, MAX_DELAYS = 50, 10, 2
ECHO_SECONDS = 900
"""How long after a run a delivery can be its echo."""
MIN_ROUND_SECONDS = 10
"""Faster rounds count as this long, so that late echoes have time to end."""
DELAY_ROUNDS, IDLE_ROUNDS, LATE_ROUNDS = 10, 3, 30
"""In mean rounds: a delay, and the idle time that rules out an echo during it and after it."""
BUSY_DELIVERIES = 10
"""A source that delivers this often during one delay is not delayed again for `ECHO_SECONDS`."""
MAX_DELAY_SECONDS = 4 * 3600
WATCHED_EVENTS = 100
"""How many of the oldest, and how many of the newest, open events are checked for runs."""
NOTES = {
    State.SCHEDULED: " (delayed, because the agent may be answering its own messages)",
    State.QUARANTINED: " (quarantined, because the agent seems to answer its own messages)",
}
_FAILURE = (
    "The agent seems to answer its own messages: the source delivered after each run, and "
    "was silent while the agent was idle. Make the agent skip its own messages, or allow loops in "
    "the source's settings. Then redrive or discard the event."
)


@dataclass(slots=True)
class _Chain:
    """The recent deliveries about one issue. Its times are Unix times, except for `delayed_until`.

    Attributes:
        events: For each open event's ID in hex, whether its run has been counted.
        busy_until: Until then, nothing is delayed, because a delay has shown the source to be busy.
        seconds: The total length of the rounds.
        delayed: The number of deliveries during the current delay.
    """

    events: dict[str, bool] = field(default_factory=dict)
    ran_at: float = 0
    delivered_at: float = 0
    busy_until: float = 0
    deliveries: int = 0
    rounds: int = 0
    seconds: float = 0
    delays: int = 0
    delayed: int = 0
    delayed_until: str | None = None

    @property
    def mean_seconds(self) -> float:
        """The mean length of a round."""
        return max(MIN_ROUND_SECONDS, self.seconds / max(1, self.rounds))

    def may_be_echo(self, at: float, *, is_round: bool) -> bool:
        """Return whether the last run is recent enough to have caused a delivery."""
        expects_silence = self.delayed or self.delays > MAX_DELAYS or not is_round
        longest = self.mean_seconds * (IDLE_ROUNDS if expects_silence else LATE_ROUNDS)
        return abs(at - self.ran_at) <= min(ECHO_SECONDS, longest if self.delays else ECHO_SECONDS)

    def choose_delay(self) -> float:
        """Return the next delay in seconds. The second outlasts any gap that counts as a round."""
        # The agent is idle only after it has handled the events that are waiting already.
        backlog = 2 * self.mean_seconds * list(self.events.values()).count(False)
        return backlog + max(DELAY_ROUNDS * self.mean_seconds, ECHO_SECONDS if self.delays else 0)


def publish_unless_looping(
    session: Session, source: Principal, publication: Publication, issue: str
) -> list[Published]:
    """Publish a delivery's events. They are delayed or quarantined if they may continue a loop."""
    key = f"loop:{issue}"
    chain, now = _Chain(**lock_value(session, source, key) or {}), database_now(session)
    until = datetime.fromisoformat(chain.delayed_until) if chain.delayed_until else None
    at, is_delayed = to_unix_time(now), until is not None and until > now
    is_round = _count_runs(session, chain, now)
    chain.delayed = chain.delayed + 1 if is_delayed else 0
    if not chain.may_be_echo(at, is_round=is_round):
        busy_until = at + ECHO_SECONDS if chain.delayed >= BUSY_DELIVERIES else at
        chain = _Chain(chain.events, min(chain.ran_at, at), busy_until=busy_until)
        is_delayed = False
    elif not chain.delays:
        chain.deliveries += 1
        if is_round:
            chain.rounds += 1
        chain.seconds += min(at - chain.delivered_at, ECHO_SECONDS)
    if until and not is_delayed:
        # The new event must not overtake the delayed ones.
        deliver_scheduled(session, publication.recipients, until)
        until = None
    is_suspect = chain.deliveries >= MAX_DELIVERIES and chain.rounds >= MIN_ROUNDS
    if is_suspect and is_round and not is_delayed and at >= chain.busy_until:
        longest = min(MAX_DELAY_SECONDS, context(session).limits.max_delay_days * 86_400)
        until = now + timedelta(seconds=min(longest, chain.choose_delay()))
        chain.delays += 1
    if chain.delays > MAX_DELAYS:
        publication, until = replace(publication, loop_message=_FAILURE), None
    events = publish(session, source, [replace(publication, available_at=until)])
    watched = [*chain.events.items(), *((event.event_id.hex(), False) for event in events)]
    chain.events = dict(watched[:WATCHED_EVENTS] + watched[-WATCHED_EVENTS:])
    chain.delivered_at, chain.delayed_until = at, until.isoformat() if until else None
    store_result(session, source, key, chain, latest_at=now)
    return events


def _count_runs(session: Session, chain: _Chain, now: datetime) -> bool:
    """Update the chain's open events and its last run. Return whether a new run has started."""
    columns = (
        InboxEvent.event_id,
        InboxEvent.state,
        InboxEvent.claimed_at,
        InboxEvent.first_claimed_at,
        InboxEvent.finished_at,
    )
    found = session.execute(
        select_by_event_id(*columns, EventRun.report)
        .outerjoin_from(InboxEvent, EventRun, EventRun.event_id == InboxEvent.event_id)
        .where(InboxEvent.event_id.in_(list(map(bytes.fromhex, chain.events))))
    )
    rows, has_new_run = {row.event_id.hex(): row for row in found}, False
    if not chain.delayed_until:  # The missing events have been archived or cancelled.
        chain.events = {id_: is_counted for id_, is_counted in chain.events.items() if id_ in rows}
    for id_, row in rows.items():
        ran_at = {State.CLAIMED: now, State.COMPLETED: row.finished_at}.get(
            row.state, row.claimed_at or row.first_claimed_at
        )
        if ran_at and not orjson.loads(row.report or "{}").get("skipped"):
            has_new_run |= not chain.events[id_]
            chain.events[id_], chain.ran_at = True, max(chain.ran_at, to_unix_time(ran_at))
        if row.state >= State.QUARANTINED:
            del chain.events[id_]
    return has_new_run
