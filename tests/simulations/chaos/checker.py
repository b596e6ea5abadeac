"""Check the clients' history against the final database state.

A call with an ambiguous outcome may or may not have taken effect. Each rule is a function that
yields violations. tests/simulations/chaos/test_checker.py has a failing history for every rule.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import accumulate, pairwise
from math import inf
from typing import Any, NamedTuple

from tests.simulations.chaos import claims
from tests.simulations.chaos.database_state import DatabaseState, Row
from tests.simulations.chaos.history import Call, Outcome, single_steps


@dataclass(frozen=True, slots=True)
class Violation:
    """A broken guarantee."""

    rule: str
    detail: str


@dataclass
class Run:
    """The history and database state, with lookups that the rules share."""

    calls: list[Call]
    state: DatabaseState

    def __post_init__(self) -> None:
        self.calls = list(single_steps(self.calls))
        self.rows = {row.event_id: row for row in self.state.rows}
        self.published = [row for row in self.state.rows if row.report_of is None]
        self.claims = claims.claims(self.calls)
        self.items: dict[str, dict[str, Any]] = {
            item["name"]: item for call in self.of("publish") for item in call.asked["items"]
        }
        by_name = {row.name: row for row in self.published}
        self.questions: dict[tuple[str, int], Row] = {  # By the claim that asked.
            (call.asked["event_id"], call.asked["generation"]): row
            for call in self.possible("release")
            if "ask" in call.asked and (row := by_name.get(call.asked["ask"]["correlation_id"]))
        }
        self.labels: dict[tuple[str, int], str | None] = {  # The names that askers gave them.
            (call.asked["event_id"], call.asked["generation"]): call.asked["ask"].get("name")
            for call in self.possible("release")
            if "ask" in call.asked
        }

    def of(self, *verbs: str) -> list[Call]:
        """The calls of these verbs, as they were sent."""
        return [call for call in self.calls if call.verb in verbs]

    def possible(self, *verbs: str) -> list[Call]:
        """Return the calls of these verbs that took effect or may have."""
        return [call for call in self.of(*verbs) if call.outcome is not Outcome.REJECTED]

    def option(self, row: Row, field: str) -> Any:
        """Return a field of the publication that created this event, or None."""
        return None if row.report_of else self.items.get(row.name, {}).get(field)

    def can_expire(self, row: Row) -> bool:
        """Return whether an event has a deadline. A question also has the deadline of its asker."""
        askers = (self.rows[asker] for (asker, _), asked in self.questions.items() if asked is row)
        return bool(self.option(row, "expires_in_seconds")) or any(map(self.can_expire, askers))


def violations(calls: list[Call], state: DatabaseState) -> list[Violation]:
    """Return all violations in a run."""
    run = Run(calls, state)
    return [Violation(name, detail) for name, rule in RULES.items() for detail in rule(run)]


def nothing_lost(run: Run) -> Iterator[str]:
    """Every event accepted with 201 exists, with the right name and recipient."""
    for call in run.of("publish"):
        if call.outcome is not Outcome.OK:
            continue
        for wanted, event in zip(_wanted(call), call.told["events"], strict=True):
            row = run.rows.get(event["event_id"])
            if row is None or (row.name, row.recipient_id) != wanted:
                yield (
                    f"The server accepted {event['event_id']} ({wanted[0]}), but the database has "
                    "no matching event."
                )


def entries_match_rows(run: Run) -> Iterator[str]:
    """The queue, lease and timer tables hold exactly the entries that the event rows require."""
    yield from run.state.wrong_entries


def publish_atomic(run: Run) -> Iterator[str]:
    """A publish creates all of its events or none, and no other events exist."""
    there = {(row.name, row.recipient_id) for row in run.published}
    asked = set()
    for call in run.of("publish"):
        if call.outcome is not Outcome.REJECTED:
            asked.update(_wanted(call))
        # Another request may have sent a publication that has its own idempotency key.
        wanted = {one for one in _wanted(call) if "idempotency_key" not in run.items[one[0]]}
        if 0 < len(wanted & there) < len(wanted):
            yield (
                f"Publish request {call.asked['key']} created only some of its events: "
                f"{sorted(wanted & there)}"
            )
    for name, recipient in there - asked:
        yield f"Inbox {recipient} contains {name or 'an unnamed event'}, which no client published."


def publish_idempotent(run: Run) -> Iterator[str]:
    """One Idempotency-Key makes one set of events, whoever repeats it and when."""
    answers: dict[str, list[str]] = {}
    for call in run.of("publish"):
        if call.outcome is Outcome.OK:
            made = [event["event_id"] for event in call.told["events"]]
            first = answers.setdefault(call.asked["key"], made)
            if first != made:
                yield f"Idempotency key {call.asked['key']} returned {first} and later {made}."
    seen: dict[tuple[str, str], str] = {}
    for row in run.published:
        other = seen.setdefault((row.name, row.recipient_id), row.event_id)
        if other != row.event_id:
            yield f"{row.name} was stored twice, as {other} and {row.event_id}."


def no_sequence_gaps(run: Run) -> Iterator[str]:
    """An inbox's sequence numbers run from 1 to its head and match the responses."""
    numbers: dict[str, list[int]] = defaultdict(list)
    for row in run.state.rows:
        if row.sequence is not None:
            numbers[row.recipient_id].append(row.sequence)
    for recipient, head in run.state.heads.items():
        there = sorted(numbers[recipient])
        if there != list(range(1, head + 1)):
            missing = sorted(set(range(1, head + 1)) - set(there))[:5]
            yield (
                f"Inbox {recipient} has {len(there)} events, but its head is {head}. Missing "
                f"sequence numbers: {missing}"
            )
    for call in run.of("publish"):
        for event in call.told.get("events", ()):
            told, known = event.get("sequence_number"), run.rows.get(event["event_id"])
            if known is not None and told not in (None, known.sequence):
                yield (
                    f"{event['event_id']} has sequence number {known.sequence}, but the response "
                    f"said {told}."
                )


def commit_order(run: Run) -> Iterator[str]:
    """An event published after another was accepted has a higher sequence number."""
    first_sent: dict[str, int] = {}
    acknowledged: dict[str, tuple[int, dict[str, int]]] = {}
    for call in run.of("publish"):
        key = call.asked["key"]
        first_sent.setdefault(key, call.sent_at)
        if call.outcome is Outcome.OK and call.answered_at is not None:
            now = {
                e["recipient_id"]: e["sequence_number"]
                for e in reversed(call.told["events"])
                if e["sequence_number"] is not None and not e.get("existing")
            }
            known = acknowledged.get(key)
            if known is None or call.answered_at < known[0]:
                acknowledged[key] = call.answered_at, now
    ends = sorted(acknowledged.values(), key=lambda end: end[0])
    highest: dict[str, int] = {}
    place = 0
    for key in sorted(acknowledged, key=first_sent.__getitem__):
        while place < len(ends) and ends[place][0] < first_sent[key]:
            for recipient, number in ends[place][1].items():
                highest[recipient] = max(number, highest.get(recipient, 0))
            place += 1
        for recipient, number in acknowledged[key][1].items():
            if number < highest.get(recipient, 0):
                yield (
                    f"Request {key} got sequence number {number} in inbox {recipient}, but an "
                    f"earlier request already had {highest[recipient]}."
                )


def request_order(run: Run) -> Iterator[str]:
    """The events of one request enter each inbox in the order in which the request lists them."""
    for call in run.of("publish"):
        numbers: dict[str, list[int]] = defaultdict(list)
        for event in call.told.get("events", ()):
            if event["sequence_number"] is not None and not event.get("existing"):
                numbers[event["recipient_id"]].append(event["sequence_number"])
        for recipient, found in numbers.items():
            if found != sorted(found):
                yield f"Request {call.asked['key']} got the numbers {found} in inbox {recipient}."


def nothing_skipped(run: Run) -> Iterator[str]:
    """A page contains every sequence number between its cursors."""
    for call in run.of("read"):
        if call.outcome is Outcome.OK:
            after, up_to = call.asked["after"], call.told["next_cursor"]
            if call.told["numbers"] != list(range(after + 1, up_to + 1)):
                seen = call.told["numbers"]
                yield (
                    f"{call.client} read from cursor {after} to {up_to}, but got sequence numbers "
                    f"{seen}."
                )


def no_stale_settle(run: Run) -> Iterator[str]:
    """Only the current claim settles, while its lease lasts, and what is completed was acked by it."""
    tried = {
        (call.asked["event_id"], call.asked["generation"]): call.sent_at
        for call in run.of("delivery")
        if call.outcome is Outcome.OK  # The server acknowledges what its receiver has accepted.
    }
    first_asked: dict[tuple[str, int], int] = {}
    for call in run.of("ack", "release", "reject"):
        event, generation = call.asked["event_id"], call.asked["generation"]
        row = run.rows.get(event)
        repeats = tried if call.verb == "ack" else first_asked if "ask" in call.asked else {}
        since = repeats.setdefault((event, generation), call.sent_at)
        if call.outcome is not Outcome.OK or row is None:
            continue
        claim = run.claims.get((event, generation))
        if claim is None or since > claim.over_at:
            yield (
                f"The server accepted a request to {call.verb} {event} from claim {generation}, "
                "which had no active lease."
            )
        if call.verb == "ack" and (row.status, row.generation) != ("completed", generation):
            yield (
                f"{event} was acknowledged by claim {generation}, but it is {row.status} at "
                f"generation {row.generation}."
            )
    committed: dict[str, int] = defaultdict(int)
    for call in run.possible("commit"):
        agent = call.asked["agent_id"]
        committed[agent] = max(committed[agent], call.asked["through_cursor"])
    for row in run.state.rows:
        by_commit = row.generation == 0 and (row.sequence or 0) <= committed[row.recipient_id]
        if (
            row.status == "completed"
            and (row.event_id, row.generation) not in tried
            and not by_commit
        ):
            yield f"{row.event_id} was completed by claim {row.generation}, which never sent an ack."


def holder_not_refused(run: Run) -> Iterator[str]:
    """The claim that completed an event is never told that it is stale, even if it repeats its ack."""
    for call in run.of("ack"):
        event, generation = call.asked["event_id"], call.asked["generation"]
        row = run.rows.get(event)
        is_stale = call.told.get("type") == "/problems/stale-claim"
        if is_stale and row and (row.status, row.generation) == ("completed", generation):
            yield f"{event} was completed by claim {generation}, but its ack was rejected as stale."


def one_lease_holder(run: Run) -> Iterator[str]:
    """An event or an ordering key has at most one lease holder at a time."""
    holders: dict[tuple[str, ...], list[claims.ObservedClaim]] = defaultdict(list)
    for claim in run.claims.values():
        row = run.rows.get(claim.event_id)
        holders[(claim.event_id,)].append(claim)
        if row is not None and row.key is not None:
            holders[row.recipient_id, row.key].append(claim)
    for what, of_it in holders.items():
        held = sorted((c for c in of_it if c.got_at < c.surely_until), key=lambda c: c.got_at)
        for before, after in pairwise(held):
            if after.got_at < before.surely_until:
                yield (
                    f"{what}: claim {after.name} was issued while claim {before.name} still held "
                    "the lease."
                )


def generations_unique(run: Run) -> Iterator[str]:
    """No two claim requests get the same generation of an event."""
    claim_ids: dict[tuple[str, int], str] = {}
    for call in run.of("claim", "resume"):
        for event in call.told.get("events", ()):
            name = event["event_id"], event["generation"]
            if claim_ids.setdefault(name, call.asked["claim_id"]) != call.asked["claim_id"]:
                yield (
                    f"Claim {name} was issued to two requests: {claim_ids[name]} and "
                    f"{call.asked['claim_id']}."
                )


def resumed_by_last_holder(run: Run) -> Iterator[str]:
    """A resumption uses no attempt, and no other claim has had the event or its key meanwhile."""
    for call in run.of("resume"):
        for event, first, last in claims.list_resumed(call):
            old, new = run.claims[event, first], run.claims[event, last]
            for generation in range(first + 1, last):
                other = run.claims.get((event, generation))
                if other and other.claim_id != old.claim_id:
                    yield f"Claim {old.name} was resumed after another consumer had {other.name}."
            if old.fence is not None and new.fence != old.fence + last - first:
                yield f"Claim {old.name} was resumed after its ordering key had moved on."
            if new.attempts > old.attempts:
                yield f"Claim {old.name} was attempt {old.attempts}, and resumed as {new.attempts}."


def keys_in_order(run: Run) -> Iterator[str]:
    """Events of an ordering key have gapless numbers and rising fences, and stay in order."""
    keys: dict[tuple[str, str], list[Row]] = defaultdict(list)
    for row in run.state.rows:
        if row.key is not None and row.sequence is not None:
            keys[row.recipient_id, row.key].append(row)
    by_event: dict[str, list[claims.ObservedClaim]] = defaultdict(list)
    for claim in run.claims.values():
        by_event[claim.event_id].append(claim)
    for key, rows in keys.items():
        rows.sort(key=lambda row: row.sequence or 0)
        if [row.ordering_sequence for row in rows] != list(range(1, len(rows) + 1)):
            yield (
                f"Ordering key {key} is not numbered consecutively from 1: "
                f"{[row.ordering_sequence for row in rows]}"
            )
        yield from _fences_that_fell(key, [c for row in rows for c in by_event[row.event_id]])
        yield from _overtaken(run, key, rows, by_event)


def _fences_that_fell(key: tuple[str, str], taken: list[claims.ObservedClaim]) -> Iterator[str]:
    for fence, times in Counter(claim.fence for claim in taken).items():
        if times > 1:
            yield f"Ordering key {key}: fencing token {fence} was issued {times} times."
    taken.sort(key=lambda claim: claim.got_at)
    for before, after in pairwise(taken):
        if after.sent_at > before.got_at and (after.fence or 0) <= (before.fence or 0):
            yield (
                f"Ordering key {key}: claim {after.name} got fencing token {after.fence}, but an "
                f"earlier claim already had {before.fence}."
            )


def _overtaken(
    run: Run, key: tuple[str, str], rows: list[Row], by_event: dict[str, list[claims.ObservedClaim]]
) -> Iterator[str]:
    """Find events that were claimed before their completed predecessor was acked."""
    acked_at, ahead = 0, ""
    for row in rows:
        if any(claim.got_at < acked_at for claim in by_event[row.event_id]):
            yield (
                f"Ordering key {key}: {row.event_id} was claimed before the earlier event {ahead} "
                "was acknowledged."
            )
        holder = run.claims.get((row.event_id, row.generation))
        # A redriven event has let the later ones pass while it was in quarantine.
        if row.status == "completed" and not row.redriven and holder and holder.acked_at:
            acked_at, ahead = max((acked_at, ahead), (holder.acked_at, row.event_id))


def one_head_per_key(run: Run) -> Iterator[str]:
    """An ordering key with open events has exactly one of them as its head, and otherwise none."""
    heads: dict[tuple[str, str], int] = {}
    for row in run.state.rows:
        if row.key is None or row.sequence is None:
            continue
        is_head = (row.recipient_id, row.sequence) in run.state.key_heads
        if row.status in ("pending", "claimed"):
            heads[row.recipient_id, row.key] = heads.get((row.recipient_id, row.key), 0) + is_head
        elif is_head:
            yield (
                f"{row.event_id} is {row.status}, but it is still the head of ordering key "
                f"{row.key}."
            )
    for key, number in heads.items():
        if number != 1:
            yield (
                f"Ordering key {key} has unsettled events and {number} heads. It must have "
                "exactly one head."
            )


def superseded_not_started(run: Run) -> Iterator[str]:
    """Only a redrive lets an event be claimed after a newer one with its supersede key was accepted."""
    first_sent: dict[str, int] = {}
    groups: dict[tuple[str, str], dict[str, _Accepted]] = defaultdict(dict)
    for call in run.of("publish"):
        sent_at = first_sent.setdefault(call.asked["key"], call.sent_at)
        if call.outcome is not Outcome.OK or call.answered_at is None:
            continue
        for (name, recipient), event in zip(_wanted(call), call.told["events"], strict=True):
            if (key := run.items[name].get("supersedes_key")) and not event.get("existing"):
                accepted = _Accepted(call.answered_at, sent_at, event["sequence_number"] or 0)
                groups[recipient, key].setdefault(event["event_id"], accepted)
    for key, events in groups.items():
        ordered = sorted(events.values())
        last_sent = list(accumulate((one.sent_at for one in ordered), max))
        highest = list(accumulate((one.sequence for one in ordered), max))
        for event_id, own in events.items():
            row = run.rows.get(event_id)
            last = 1 if row is None or row.redriven else row.generation
            claim = run.claims.get((event_id, last)) or run.claims.get((event_id, 1))
            known = bisect_left(ordered, (claim.sent_at,)) - 1 if claim else -1
            if known >= 0 and (last_sent[known] > own.at or highest[known] > own.sequence > 0):
                yield (
                    f"Supersede key {key}: {event_id} was claimed after a newer event had "
                    "superseded it."
                )


class _Accepted(NamedTuple):
    at: int
    sent_at: int
    sequence: int
    """0 for an event that was scheduled."""


def no_unrequested_changes(run: Run) -> Iterator[str]:
    """Only a request or an option of the event cancels, expires or redrives it, and a cancel holds."""
    cancelled = {call.asked["event_id"] for call in run.possible("cancel")}
    cancelled.update(one for call in run.possible("discard") for one in call.asked["event_ids"])
    cancelled.update(
        question.event_id
        for (asker, _), question in run.questions.items()
        if run.rows[asker].status in ("cancelled", "expired")
    )
    redriven = {one for call in run.possible("redrive") for one in call.asked["event_ids"]}
    for row in run.state.rows:
        may_be_cancelled = row.event_id in cancelled or run.option(row, "supersedes_key")
        if row.status == "cancelled" and not may_be_cancelled:
            yield f"{row.event_id} is cancelled, but no client cancelled it."
        if row.status == "expired" and not run.can_expire(row):
            yield f"{row.event_id} expired, but it has no expiration time."
        if row.redriven and row.event_id not in redriven:
            yield f"{row.event_id} was redriven, but no client requested a redrive."
    for call in run.of("cancel"):
        known = run.rows.get(call.asked["event_id"])
        if known and call.status == 200 and known.status != "cancelled":
            yield f"{known.event_id} is {known.status} after it was cancelled."
        if (
            known
            and call.status == 202
            and known.status not in ("cancelled", "completed", "claimed")
        ):
            yield f"{known.event_id} is {known.status} after its consumer was asked to stop."


def reported_once(run: Run) -> Iterator[str]:
    """An event gets exactly one delivery report if it asked for one for its status, and otherwise none."""
    reports = Counter(row.report_of for row in run.state.rows)
    for row in run.published:
        if reports[row.event_id] != int(row.status in (run.option(row, "report") or ())):
            yield (
                f"{row.event_id} is {row.status} and has the wrong number of delivery reports: "
                f"{reports[row.event_id]}."
            )


def turns_atomic(run: Run) -> Iterator[str]:
    """A turn's reply exists exactly if its ack took effect, and no two turns share a memory revision."""
    names = {row.name for row in run.published}
    acks = Counter((call.asked["event_id"], call.asked["generation"]) for call in run.of("ack"))
    in_turns = Counter(tuple(call.asked["ack"].values()) for call in run.of("turn"))
    revisions: dict[tuple[str, int], str] = {}
    for call in run.of("turn"):
        name, ack = call.asked["publish"]["key"], tuple(call.asked["ack"].values())
        row = run.rows.get(ack[0])
        acked = row is not None and (row.status, row.generation) == ("completed", ack[1])
        if name in names and not acked:
            yield f"A turn published the reply {name}, but its ack did not take effect."
        if name not in names and acked and acks[ack] == in_turns[ack]:
            yield f"A turn acknowledged {ack}, but its reply was not published."
        for entry in call.told.get("memory", ()):
            other = revisions.setdefault((call.asked["agent_id"], entry["memory_revision"]), name)
            if other != name:
                yield (
                    f"Turns {name} and {other} both got memory revision {entry['memory_revision']}."
                )


def answers_match_questions(run: Run) -> Iterator[str]:
    """An event that has asked is claimed only after its question has ended, and with that outcome."""
    asked: dict[str, list[tuple[int, Row]]] = defaultdict(list)
    for (event_id, generation), question in sorted(run.questions.items()):
        asked[event_id].append((generation, question))
    for call in run.of("claim", "resume"):
        for event in call.told.get("events", ()):
            earlier = [row for at, row in asked[event["event_id"]] if at < event["generation"]]
            if not _is_true_answer(
                run, call, event.get("answer"), earlier[-1] if earlier else None
            ):
                yield f"A claim returned {event}, but its questions are {earlier}."


def named_answers_kept(run: Run) -> Iterator[str]:
    """A claim has, under each name, the outcome of the last question that was asked under it."""
    asked: dict[str, list[tuple[int, str, Row]]] = defaultdict(list)
    for (event_id, generation), question in sorted(run.questions.items()):
        if label := run.labels[event_id, generation]:
            asked[event_id].append((generation, label, question))
    for call in run.of("claim", "resume"):
        for event in call.told.get("events", ()):
            answers = event.get("answers", {})
            last = {
                name: row for at, name, row in asked[event["event_id"]] if at < event["generation"]
            }
            for name in last.keys() | answers.keys():
                if not _is_true_answer(run, call, answers.get(name), last.get(name)):
                    yield f"A claim returned {event}, but its question {name} is {last.get(name)}."


def progress_forgives(run: Run) -> Iterator[str]:
    """No claim counts an attempt from before the event's last new step or its last answer."""
    saves: dict[tuple[str, str], list[Call]] = defaultdict(list)
    for call in run.possible("step"):
        saves[call.asked["event_id"], call.asked["name"]].append(call)
    # The claims that made progress, each with the first claim that still counts afterwards.
    progress: dict[str, list[tuple[int, int]]] = defaultdict(list)
    for event_id, generation in run.questions:
        progress[event_id].append((generation, generation + 1))
    for (event_id, _), calls in saves.items():
        generations = {call.asked["generation"] for call in calls}
        if len(generations) == 1 and any(call.outcome is Outcome.OK for call in calls):
            progress[event_id] += [(generation, generation) for generation in generations]
    for (event_id, generation), claim in run.claims.items():
        for made_at, first in progress[event_id]:
            if made_at < generation and claim.attempts > generation - first + 1:
                yield f"Claim {claim.name} was attempt {claim.attempts}, after progress in {made_at}."


def _is_true_answer(run: Run, claim: Call, answer: Any, question: Row | None) -> bool:
    if not answer or not question or answer["event_id"] != question.event_id:
        return not answer and not question
    if answer["status"] == "quarantined":  # A redrive or a resumption may have followed.
        return question.generation > 0
    holder = run.claims.get((question.event_id, question.generation))
    acked_at = holder.acked_at if holder and question.status == "completed" else None
    return answer["status"] == question.status and (acked_at or 0) < (claim.answered_at or 0)


def steps_saved_under_fence(run: Run) -> Iterator[str]:
    """Only the current claim saves a step, while its lease lasts."""
    for call in run.of("step"):
        claim = run.claims.get((call.asked["event_id"], call.asked["generation"]))
        if call.outcome is Outcome.OK and (claim is None or call.sent_at > claim.over_at):
            yield f"The server saved the step {call.asked}, whose claim had no active lease."


def steps_kept(run: Run) -> Iterator[str]:
    """A claim has every step that earlier claims saved, each with the first result of its name."""
    saves: dict[str, list[Call]] = defaultdict(list)
    for call in run.possible("step"):
        saves[call.asked["event_id"]].append(call)
    first_seen: dict[tuple[str, str], str] = {}
    for call in run.of("claim", "resume"):
        for event in call.told.get("events", ()):
            event_id, generation = event["event_id"], event["generation"]
            steps = event.get("steps", {})
            earlier = [save for save in saves[event_id] if save.asked["generation"] < generation]
            saved = {save.asked["name"] for save in earlier if save.outcome is Outcome.OK}
            if lost := saved - steps.keys():
                yield f"Claim {generation} of {event_id} lacks the saved steps {sorted(lost)}."
            for name, result in steps.items():
                has_changed = first_seen.setdefault((event_id, name), result) != result
                if has_changed or result not in _list_first_results(saves[event_id], name):
                    yield f"Claim {generation} of {event_id} has the wrong result for step {name}."


def _list_first_results(saves: list[Call], name: str) -> list[str]:
    """Return the results that can have been saved first: those sent before a save was confirmed."""
    named = [save for save in saves if save.asked["name"] == name]
    confirmed = [save.answered_at for save in named if save.outcome is Outcome.OK]
    deadline = min(filter(None, confirmed), default=inf)
    return [save.asked["result"] for save in named if save.sent_at < deadline]


def within_attempts(run: Run) -> Iterator[str]:
    """No event is pending or claimed after it has used up its attempts."""
    for claim in run.claims.values():
        if not 1 <= claim.attempts <= claim.max_attempts:
            yield (
                f"Claim {claim.name} was attempt {claim.attempts}, but the limit is "
                f"{claim.max_attempts}."
            )
    for row in run.state.rows:
        open_again = row.status == "pending" and row.attempts >= row.max_attempts
        if not 0 <= row.attempts <= row.max_attempts or open_again:
            yield (
                f"{row.event_id} is {row.status} after {row.attempts} attempts, but the limit is "
                f"{row.max_attempts}."
            )


def failed_runs_counted(run: Run) -> Iterator[str]:
    """A handler fails at most `max_attempts` times between two signs of progress or redrives."""
    failed_claims: dict[str, set[str]] = defaultdict(set)
    for call in run.of("release"):
        claim = run.claims.get((call.asked["event_id"], call.asked["generation"]))
        if claim and "error" in call.asked:
            failed_claims[claim.event_id].add(claim.claim_id)
    redrives = Counter(one for call in run.possible("redrive") for one in call.asked["event_ids"])
    steps = {(call.asked["event_id"], call.asked["name"]) for call in run.possible("step")}
    restarts = redrives + Counter(event_id for event_id, _ in (*steps, *run.questions))
    for row in run.state.rows:
        limit = row.max_attempts * (1 + restarts[row.event_id])
        if (runs := len(failed_claims[row.event_id])) > limit:
            yield f"The handler of {row.event_id} failed {runs} times, but the limit is {limit}."


def webhooks_delivered(run: Run) -> Iterator[str]:
    """A claim is delivered once, with its event's ID as `webhook-id`. Only bad events are quarantined."""
    seen = set()
    for call in run.of("delivery"):
        event, generation = claim = call.asked["event_id"], call.asked["generation"]
        if claim in seen:
            yield f"Claim {generation} of {event} was delivered more than once."
        seen.add(claim)
        if call.asked["webhook_id"] != event:
            yield f"{event} was delivered with the webhook-id {call.asked['webhook_id']}."
        row = run.rows.get(event)
        was_quarantined = row and (row.status == "quarantined" or row.redriven)
        if row is None or (was_quarantined and not call.asked.get("is_bad")):
            yield f"{event} was sent to a webhook, and then lost or quarantined."


def ended_webhooks_silent(run: Run) -> Iterator[str]:
    """A deleted or rejected webhook gets only the claims that were made before it ended."""
    ended: dict[str, dict[str, int]] = {}
    for call in run.of("delivery", "end_webhook"):
        url = call.asked["url"]
        if call.verb == "end_webhook":
            ended.setdefault(url, call.asked["generations"])
        elif url in ended and call.asked["generation"] > ended[url].get(call.asked["event_id"], 0):
            yield f"{call.asked['event_id']} was claimed for {url} after that webhook had ended."


def no_server_errors(run: Run) -> Iterator[str]:
    """The server never returns 500."""
    for call in run.calls:
        if call.status == 500 and call.verb != "delivery":
            yield (
                f"{call.client} got status 500 for its {call.verb} request (request ID "
                f"{call.told.get('request_id')})."
            )


def requests_valid(run: Run) -> Iterator[str]:
    """The clients send only valid requests, so none is rejected as invalid or forbidden."""
    for call in run.calls:
        # An event can leave quarantine between the member's listing and the request.
        if call.status in (400, 403, 413, 422) and call.verb not in ("redrive", "discard"):
            yield f"{call.client} got status {call.status} for its {call.verb} request: {call.told}"


def _wanted(call: Call) -> list[tuple[str, str]]:
    return [(item["name"], to) for item in call.asked["items"] for to in item["recipients"]]


RULES: dict[str, Callable[[Run], Iterator[str]]] = {
    "nothing_lost": nothing_lost,
    "entries_match_rows": entries_match_rows,
    "publish_atomic": publish_atomic,
    "publish_idempotent": publish_idempotent,
    "no_sequence_gaps": no_sequence_gaps,
    "commit_order": commit_order,
    "request_order": request_order,
    "nothing_skipped": nothing_skipped,
    "no_stale_settle": no_stale_settle,
    "holder_not_refused": holder_not_refused,
    "one_lease_holder": one_lease_holder,
    "generations_unique": generations_unique,
    "resumed_by_last_holder": resumed_by_last_holder,
    "keys_in_order": keys_in_order,
    "one_head_per_key": one_head_per_key,
    "superseded_not_started": superseded_not_started,
    "no_unrequested_changes": no_unrequested_changes,
    "reported_once": reported_once,
    "turns_atomic": turns_atomic,
    "answers_match_questions": answers_match_questions,
    "named_answers_kept": named_answers_kept,
    "progress_forgives": progress_forgives,
    "steps_saved_under_fence": steps_saved_under_fence,
    "steps_kept": steps_kept,
    "within_attempts": within_attempts,
    "failed_runs_counted": failed_runs_counted,
    "webhooks_delivered": webhooks_delivered,
    "ended_webhooks_silent": ended_webhooks_silent,
    "no_server_errors": no_server_errors,
    "requests_valid": requests_valid,
}
