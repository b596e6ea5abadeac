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
    "unreachable": "The connection failed or timed out. Check DNS, the TLS certificate and the "
    "firewall. For details, run restante egress check on the server.",
    "status": "The endpoint responded with a status other than 200.",
    "body": "The endpoint responded with 200, but the body has no challenge_response field.",
    "signature": "The challenge_response is incorrect. Check that the endpoint uses the current secret.",
}
_ADDRESS_LABELS = {
    AddressClass.PUBLIC_IPV4: "Resolves to public IP addresses only (connected over IPv4)",
    AddressClass.PUBLIC_IPV6: "Resolves to public IP addresses only (connected over IPv6)",
    AddressClass.ALLOWED: "Resolves to a network that RESTANTE_EGRESS_ALLOW permits",
}


def callback_status_label(status: str) -> str:
    """Return the label of a callback status."""
    return status.replace("_", " ").capitalize()


class StepMark(StrEnum):
    """The marker of a lifecycle step. EXIT means that the callback left the normal path here."""

    DONE = "done"
    NOW = "now"
    HEALTHY = "ok"  # The current step, which needs no action.
    EXIT = "exit"
    UPCOMING = "todo"


@dataclass(frozen=True, slots=True)
class StepNote:
    """A note that ends with a time, which the browser can show in local time."""

    before: str = ""
    at: datetime | None = None


@dataclass(frozen=True, slots=True)
class LifecycleStep:
    """One step of the lifecycle."""

    title: str
    mark: StepMark
    note: StepNote

    @property
    def current(self) -> bool:
        """Whether the callback is at this step."""
        return self.mark in (StepMark.NOW, StepMark.HEALTHY, StepMark.EXIT)


def build_lifecycle(callback: Callback, now: datetime) -> list[LifecycleStep]:
    """Return the four steps from registration to delivery."""
    position = _STEP_INDEX[callback.status]
    notes = [
        StepNote(at=callback.created_at),
        _challenge_note(callback),
        _approval_note(callback, now),
        _delivery_note(callback),
    ]
    # Only the steps that the callback has reached are named after an outcome.
    titles = [
        *("Registered", "Challenge passed", "Approved")[:position],
        callback_status_label(callback.status),
        *("Registration", "Challenge", "Approval", "Delivery")[position + 1 :],
    ]
    marks = [StepMark.DONE] * position + [StepMark.UPCOMING] * (len(titles) - position)
    marks[position] = StepMark.HEALTHY if callback.status is Status.ACTIVE else StepMark.NOW
    if callback.status in _EXITS:
        marks[position] = StepMark.EXIT
    return [LifecycleStep(*step) for step in zip(titles, marks, notes, strict=True)]


def _challenge_note(callback: Callback) -> StepNote:
    if callback.challenged_at is None:
        return StepNote("Never passed")
    failed = callback.status is Status.CHALLENGE_FAILED
    return StepNote("Last passed " if failed else "", callback.challenged_at)


def _delivery_note(callback: Callback) -> StepNote:
    match callback.status:
        case Status.ACTIVE:
            hours = RECHALLENGE_INTERVAL // HOUR
            return StepNote(f"The challenge is repeated every {hours}\N{NO-BREAK SPACE}hours")
        case Status.SUSPENDED:
            return StepNote("Resume the webhook to restart deliveries")
    return StepNote("Starts after approval")


def _approval_note(callback: Callback, now: datetime) -> StepNote:
    match callback.status:
        case Status.PENDING_APPROVAL:
            since = now - (callback.challenged_at or callback.created_at)
            return StepNote(f"Waiting for {duration(max(since, timedelta(0)))}")
        case Status.REJECTED:
            return StepNote("The agent can update the webhook to try again")
        case Status.CHALLENGE_FAILED:
            return StepNote("Requires a tenant admin")
    return StepNote(at=callback.approved_at)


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
        reason = CHALLENGE_FAILURES.get(callback.challenge_reason, callback.challenge_reason)
        yield ChallengeCheck("close", "Last challenge", reason, strong="Failed. ")
    result = callback.endpoint
    if result is None:
        return
    proof = f"Valid HMAC response in {result.latency_ms:,}\N{NO-BREAK SPACE}ms"
    yield ChallengeCheck("check", "Secret", proof)
    allowed = result.address is AddressClass.ALLOWED
    yield ChallengeCheck(
        "info" if allowed else "check", "IP address", _ADDRESS_LABELS[result.address]
    )
    if result.certificate_names:
        yield ChallengeCheck("check", "Certificate", names=result.certificate_names[:6])
    if result.certificate_expires_at is not None:
        yield _check_expiry(result.certificate_expires_at, now)
    yield ChallengeCheck("check", "Response", "HTTP 200, no redirect")


def _check_expiry(ends_at: datetime, now: datetime) -> ChallengeCheck:
    day = f"{ends_at.day}\N{NO-BREAK SPACE}{ends_at:%b %Y}"
    if ends_at <= now:
        text = f" on {day}. Deliveries will fail until the certificate is renewed."
        return ChallengeCheck("close", "Certificate expiry", text, strong="Expired")
    if ends_at - now < EXPIRY_WARNING:
        text = f", on {day}. Renew the certificate before then, or deliveries will fail."
        return ChallengeCheck(
            "warning", "Certificate expiry", text, strong=f"Expires in {duration(ends_at - now)}"
        )
    return ChallengeCheck("check", "Certificate expiry", day)
