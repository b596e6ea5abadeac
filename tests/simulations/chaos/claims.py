"""Derive from the history when each lease was certainly held and certainly over."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from math import inf

from tests.simulations.chaos.history import Call, Outcome

SLACK = 50_000_000
"""The allowed drift in nanoseconds between the lease clock and the history clock."""
MILLISECOND = 1_000_000
SECOND = 1_000_000_000


@dataclass
class ObservedClaim:
    """A claim that a client received. Times use the history's clock.

    The lease began between `sent_at` and `got_at`. It was held and unsettled until at least
    `surely_until`, and had ended by `over_at`, which is infinite after an ambiguous renewal.
    """

    event_id: str
    generation: int
    claim_id: str
    fence: int | None
    attempts: int
    max_attempts: int
    sent_at: int
    got_at: int
    surely_until: int
    over_at: float
    acked_at: int | None = None

    @property
    def name(self) -> str:
        return f"{self.event_id} ({self.generation})"


def claims(calls: Sequence[Call]) -> dict[tuple[str, int], ObservedClaim]:
    """By event and generation; `calls` as they were sent."""
    found: dict[tuple[str, int], ObservedClaim] = {}
    first_sent: dict[tuple[str, str], int] = {}
    for call in calls:
        if call.verb in ("claim", "resume"):
            first_sent.setdefault((call.verb, call.asked["claim_id"]), call.sent_at)
            _take(found, call, first_sent)
    for call in calls:
        if call.verb in ("ack", "release", "reject", "renew"):
            claim = found.get((call.asked["event_id"], call.asked["generation"]))
            if claim is not None:
                _settle(claim, call)
    return found


def list_resumed(call: Call) -> list[tuple[str, int, int]]:
    """Return each event that a call got a new lease for, with its old and its new generation."""
    held = {one["event_id"]: one["generation"] for one in call.asked.get("held", ())}
    leases = [(event["event_id"], event["generation"]) for event in call.told.get("events", ())]
    return [(event, held[event], new) for event, new in leases if new > held.get(event, new)]


def count_resumptions(calls: Sequence[Call]) -> Counter[str]:
    """Count what became of the events that consumers tried to resume."""
    counts, was_lost = Counter[str](), {}
    for call in (call for call in calls if call.verb == "resume"):
        claim_id = call.asked["claim_id"]
        if call.outcome is Outcome.AMBIGUOUS or "is_discarded" in call.asked:
            was_lost[claim_id] = True
        elif call.outcome is Outcome.OK:
            leases = {event["event_id"]: event for event in call.told["events"]}
            resumed = [leases[event] for event, *_ in list_resumed(call)]
            counts["refused"] += sum(one["event_id"] not in leases for one in call.asked["held"])
            counts["resumed"] += len(resumed)
            counts["resumed after a lost response"] += len(resumed) * was_lost.pop(claim_id, False)
            counts["resumed from quarantine"] += sum(
                event["attempts"] == event["max_attempts"] for event in resumed
            )
    return counts


def _take(
    found: dict[tuple[str, int], ObservedClaim], call: Call, first_sent: dict[tuple[str, str], int]
) -> None:
    if call.outcome is not Outcome.OK or call.answered_at is None:
        return
    resumed = {event for event, *_ in list_resumed(call)}
    for event in call.told["events"]:
        verb = "resume" if event["event_id"] in resumed else "claim"
        began = first_sent[verb, call.asked["claim_id"]]
        name = event["event_id"], event["generation"]
        over_at = call.answered_at + event["remaining_ms"] * MILLISECOND + SLACK
        known = found.get(name)
        if known is not None:
            known.got_at = min(known.got_at, call.answered_at)
            known.over_at = max(known.over_at, over_at)
            continue
        found[name] = ObservedClaim(
            event_id=event["event_id"],
            generation=event["generation"],
            claim_id=call.asked["claim_id"],
            fence=event["fence"],
            attempts=event["attempts"],
            max_attempts=event["max_attempts"],
            sent_at=began,
            got_at=call.answered_at,
            surely_until=began + int(call.asked["lease_seconds"] * SECOND) - SLACK,
            over_at=over_at,
        )


def _settle(claim: ObservedClaim, call: Call) -> None:
    if call.verb == "renew":
        if call.outcome is Outcome.AMBIGUOUS or call.answered_at is None:
            claim.over_at = inf
        elif call.outcome is Outcome.OK:
            length = call.asked["lease_seconds"] * SECOND
            claim.over_at = max(claim.over_at, call.answered_at + length + SLACK)
            if claim.surely_until > call.sent_at:
                claim.surely_until = max(claim.surely_until, call.sent_at + length - SLACK)
        return
    claim.surely_until = min(claim.surely_until, call.sent_at)
    if call.verb == "ack" and claim.acked_at is None:
        claim.acked_at = call.sent_at
