"""States of a callback, in words."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum

from blueprints.console.filters import duration
from restante.webhooks.callbacks import AddressClass, Callback
from restante.webhooks.challenge import CALL_SECONDS
from restante.webhooks.judging import AGAIN_AFTER
from restante.webhooks.states import Status

STATUS_LABELS = {
    Status.PENDING_APPROVAL: "waits for approval",
    Status.CHALLENGE_FAILED: "challenge failed",
}
"""Of those whose name is none."""
HOUR = timedelta(hours=1)
_STEP_INDEX = {
    Status.CHALLENGE_FAILED: 1,
    Status.PENDING_APPROVAL: 2,
    Status.REJECTED: 2,
    Status.ACTIVE: 3,
    Status.SUSPENDED: 3,
}
_EXITS = (Status.CHALLENGE_FAILED, Status.REJECTED, Status.SUSPENDED)
EXPIRY_WARNING = timedelta(days=14)
CHALLENGE_FAILURES = {
    "unreachable": "no connection, or no answer in time. The name, the address, TLS and the network all "
    "read alike here.",
    "status": "it answered, and not with 200.",
    "body": "it answered 200, and the body held no challenge_response.",
    "signature": "its challenge_response was wrong: it has another secret than this server.",
}
_ADDRESS_LABELS = {
    AddressClass.PUBLIC_IPV4: "every answer of its name is public unicast; the vetted one was dialled, IPv4",
    AddressClass.PUBLIC_IPV6: "every answer of its name is public unicast; the vetted one was dialled, IPv6",
    AddressClass.ALLOWED: "in a network that RESTANTE_EGRESS_ALLOW opens on this server",
}


def callback_status_label(status: str) -> str:
    """As a page says it."""
    return STATUS_LABELS.get(Status(status), status)


class StepMark(StrEnum):
    """What a station's sign looks like. EXIT: the callback stands in a side exit that leaves from here."""

    DONE = "done"
    NOW = "now"
    WELL = "well"  # now, and nobody has to do anything
    EXIT = "exit"
    TO_COME = "later"


@dataclass(frozen=True, slots=True)
class StepNote:
    """When, by whom: `at` stands between the words, as the reader's clock has it."""

    before: str = ""
    at: datetime | None = None
    after: str = ""


@dataclass(frozen=True, slots=True)
class LifecycleStep:
    """`title`: the state, or in a side exit that one; `exits`: where else it leads."""

    title: str
    mark: StepMark
    note: StepNote
    exits: str = ""

    @property
    def current(self) -> bool:
        """Whether the callback stands here."""
        return self.mark in (StepMark.NOW, StepMark.WELL, StepMark.EXIT)


def build_lifecycle(found: Callback, now: datetime) -> list[LifecycleStep]:
    """The five, with what is known of each."""
    here = _STEP_INDEX[found.status]
    passed = found.challenged_at
    notes = [
        StepNote(at=found.created_at, after=", by its agent"),
        StepNote(at=passed) if passed else StepNote("not yet"),
        _approval_note(found, now),
        StepNote(),
        StepNote("its mail waits for pull"),
    ]
    again = f"challenged again every {AGAIN_AFTER // HOUR}\N{NO-BREAK SPACE}h"
    if found.status is Status.ACTIVE and found.approved_at:
        notes[3] = StepNote("since ", found.approved_at, f", {again}")
    elif found.status is Status.SUSPENDED:
        notes[3] = StepNote("resuming it leads back to active")
    else:
        notes[3] = StepNote(again)
    titles = ["registered", "challenge passed", "approval", "active", "removed"]
    exits = [
        "",
        callback_status_label(Status.CHALLENGE_FAILED),
        "rejected",
        "suspended, and back",
        "",
    ]
    marks = [StepMark.DONE] * here + [StepMark.TO_COME] * (5 - here)
    marks[here] = StepMark.WELL if found.status is Status.ACTIVE else StepMark.NOW
    if found.status is not Status.ACTIVE:
        titles[here] = callback_status_label(found.status)
    if found.status in _EXITS:
        marks[here], exits[here] = StepMark.EXIT, ""
    return [LifecycleStep(*of) for of in zip(titles, marks, notes, exits, strict=True)]


def _approval_note(found: Callback, now: datetime) -> StepNote:
    match found.status:
        case Status.PENDING_APPROVAL:
            since = now - (found.challenged_at or found.created_at)
            return StepNote(f"for {duration(max(since, timedelta(0)))}, by a tenant admin")
        case Status.REJECTED:
            return StepNote("its agent may change it, which starts over")
        case Status.CHALLENGE_FAILED:
            return StepNote("by a tenant admin")
    return StepNote("approved ", found.approved_at) if found.approved_at else StepNote()


@dataclass(frozen=True, slots=True)
class ChallengeCheck:
    """`icon`: check, warning, info or close; `strong`: said first, in bold; `names`: text of others."""

    icon: str
    title: str
    text: str = ""
    strong: str = ""
    names: tuple[str, ...] = ()


def list_challenge_checks(found: Callback, now: datetime) -> list[ChallengeCheck]:
    """What the last right answer came from; first, why the last challenge failed, if it did."""
    return list(_challenge_checks(found, now))


def _challenge_checks(found: Callback, now: datetime) -> Iterator[ChallengeCheck]:
    if found.challenge_reason is not None:
        reason = CHALLENGE_FAILURES.get(found.challenge_reason, "")
        yield ChallengeCheck(
            "close", "Last challenge", reason, strong=f"{found.challenge_reason}: "
        )
    seen = found.seen
    if seen is None:
        return
    took = f"right HMAC of our random challenge, after {seen.latency_ms:,}\N{NO-BREAK SPACE}ms"
    yield ChallengeCheck(
        "check", "Proof of secret", f"{took} of {CALL_SECONDS:g}\N{NO-BREAK SPACE}s"
    )
    allowed = seen.address is AddressClass.ALLOWED
    yield ChallengeCheck("info" if allowed else "check", "Address", _ADDRESS_LABELS[seen.address])
    if seen.certificate_names:
        yield ChallengeCheck("check", "Certificate", names=seen.certificate_names[:6])
    if seen.certificate_expires_at is not None:
        yield _check_expiry(seen.certificate_expires_at, now)
    yield ChallengeCheck("check", "Answer", "200, no redirect asked for")


def _check_expiry(ends_at: datetime, now: datetime) -> ChallengeCheck:
    day = f"{ends_at.day}\N{NO-BREAK SPACE}{ends_at:%b %Y}"
    if ends_at <= now:
        text = f", on {day}; deliveries fail until it is renewed"
        return ChallengeCheck("close", "Certificate expiry", text, strong="has expired")
    if ends_at - now < EXPIRY_WARNING:
        text = f", {day}; deliveries fail from then unless it is renewed"
        return ChallengeCheck(
            "warning", "Certificate expiry", text, strong=f"in {duration(ends_at - now)}"
        )
    return ChallengeCheck("check", "Certificate expiry", day)
