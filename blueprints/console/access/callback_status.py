"""Describe a callback's status, its lifecycle and its last challenge.

The description never includes the receiver's IP address or response body.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum

from blueprints.console.filters import duration
from restante.webhooks.approval import RECHALLENGE_INTERVAL
from restante.webhooks.callbacks import AddressClass, Callback, Status
from restante.webhooks.challenge import CHALLENGE_TIMEOUT_SECONDS

STATUS_LABELS = {
    Status.PENDING_APPROVAL: "waits for approval",
    Status.CHALLENGE_FAILED: "challenge failed",
}
"""Labels for the statuses whose value is not readable as it is."""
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
    """Return the label of a callback status."""
    return STATUS_LABELS.get(Status(status), status)


class StepMark(StrEnum):
    """The marker of a lifecycle step. EXIT means that the callback left the normal path here."""

    DONE = "done"
    NOW = "now"
    HEALTHY = "ok"  # The current step, which needs no action.
    EXIT = "exit"
    UPCOMING = "todo"


@dataclass(frozen=True, slots=True)
class StepNote:
    """A note with a time in its middle, which the browser can show in local time."""

    before: str = ""
    at: datetime | None = None
    after: str = ""


@dataclass(frozen=True, slots=True)
class LifecycleStep:
    """One step of the lifecycle. `exits` names the states that branch off from it."""

    title: str
    mark: StepMark
    note: StepNote
    exits: str = ""

    @property
    def current(self) -> bool:
        """Whether the callback is at this step."""
        return self.mark in (StepMark.NOW, StepMark.HEALTHY, StepMark.EXIT)


def build_lifecycle(callback: Callback, now: datetime) -> list[LifecycleStep]:
    """Return the five steps from registration to removal."""
    position = _STEP_INDEX[callback.status]
    passed = callback.challenged_at
    notes = [
        StepNote(at=callback.created_at, after=", by its agent"),
        StepNote(at=passed) if passed else StepNote("not yet"),
        _approval_note(callback, now),
        StepNote(),
        StepNote("its mail waits for pull"),
    ]
    recheck = f"challenged again every {RECHALLENGE_INTERVAL // HOUR}\N{NO-BREAK SPACE}h"
    if callback.status is Status.ACTIVE and callback.approved_at:
        notes[3] = StepNote("since ", callback.approved_at, f", {recheck}")
    elif callback.status is Status.SUSPENDED:
        notes[3] = StepNote("resuming it leads back to active")
    else:
        notes[3] = StepNote(recheck)
    titles = ["registered", "challenge passed", "approval", "active", "removed"]
    exits = [
        "",
        callback_status_label(Status.CHALLENGE_FAILED),
        "rejected",
        "suspended, and back",
        "",
    ]
    marks = [StepMark.DONE] * position + [StepMark.UPCOMING] * (5 - position)
    marks[position] = StepMark.HEALTHY if callback.status is Status.ACTIVE else StepMark.NOW
    if callback.status is not Status.ACTIVE:
        titles[position] = callback_status_label(callback.status)
    if callback.status in _EXITS:
        marks[position], exits[position] = StepMark.EXIT, ""
    return [LifecycleStep(*step) for step in zip(titles, marks, notes, exits, strict=True)]


def _approval_note(callback: Callback, now: datetime) -> StepNote:
    match callback.status:
        case Status.PENDING_APPROVAL:
            since = now - (callback.challenged_at or callback.created_at)
            return StepNote(f"for {duration(max(since, timedelta(0)))}, by a tenant admin")
        case Status.REJECTED:
            return StepNote("its agent may change it, which starts over")
        case Status.CHALLENGE_FAILED:
            return StepNote("by a tenant admin")
    return StepNote("approved ", callback.approved_at) if callback.approved_at else StepNote()


@dataclass(frozen=True, slots=True)
class ChallengeCheck:
    """One finding of a challenge.

    Attributes:
        icon: `check`, `warning`, `info` or `close`.
        strong: Bold text that comes before `text`.
        names: The certificate's names, which are untrusted.

    """

    icon: str
    title: str
    text: str = ""
    strong: str = ""
    names: tuple[str, ...] = ()


def list_challenge_checks(callback: Callback, now: datetime) -> list[ChallengeCheck]:
    """Return why the last challenge failed, if it did, and the findings of the last successful one."""
    return list(_challenge_checks(callback, now))


def _challenge_checks(callback: Callback, now: datetime) -> Iterator[ChallengeCheck]:
    if callback.challenge_reason is not None:
        reason = CHALLENGE_FAILURES.get(callback.challenge_reason, "")
        yield ChallengeCheck(
            "close", "Last challenge", reason, strong=f"{callback.challenge_reason}: "
        )
    result = callback.endpoint
    if result is None:
        return
    proof = f"right HMAC of our random challenge, after {result.latency_ms:,}\N{NO-BREAK SPACE}ms"
    yield ChallengeCheck(
        "check", "Proof of secret", f"{proof} of {CHALLENGE_TIMEOUT_SECONDS:g}\N{NO-BREAK SPACE}s"
    )
    allowed = result.address is AddressClass.ALLOWED
    yield ChallengeCheck("info" if allowed else "check", "Address", _ADDRESS_LABELS[result.address])
    if result.certificate_names:
        yield ChallengeCheck("check", "Certificate", names=result.certificate_names[:6])
    if result.certificate_expires_at is not None:
        yield _check_expiry(result.certificate_expires_at, now)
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
