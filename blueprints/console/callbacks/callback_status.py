"""Describe a callback's status, its lifecycle and its last challenge.

The description never includes the receiver's IP address or response body.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum

from blueprints.console.callbacks.callback_health import CAUSES, describe_health
from blueprints.console.common.filters import age
from restante.callbacks.monitoring.health import Condition, Health
from restante.models.callbacks import AddressClass, CallbackStatus

EXPIRY_WARNING = timedelta(days=14)
CHALLENGE_FAILURES = {
    "unreachable": "The connection failed or timed out. Check DNS, the TLS certificate and the firewall.",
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
    FAILED = "bad"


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
        return self.mark is not StepMark.DONE


def build_lifecycle(health: Health, now: datetime) -> list[LifecycleStep]:
    """Return the steps that the callback has been through. The last one is its current condition."""
    callback, line = health.callback, describe_health(health, now)
    passed = [("Registered", callback.created_at)]
    if callback.challenge_reason is None and callback.challenged_at is not None:
        passed.append(("Challenge passed", callback.challenged_at))
    if callback.approved_at is not None:
        passed.append(("Approved", callback.approved_at))
    passed.sort(key=lambda step: step[1])  # Challenges continue after the approval.
    usual = StepMark.HEALTHY if callback.status is CallbackStatus.ACTIVE else StepMark.NOW
    mark = {"amber": StepMark.NOW, "red": StepMark.FAILED}.get(line.tone, usual)
    if callback.status in (CallbackStatus.REJECTED, CallbackStatus.SUSPENDED):
        mark = StepMark.EXIT
    return [
        *(LifecycleStep(title, StepMark.DONE, StepNote(at=at)) for title, at in passed),
        LifecycleStep(line.label, mark, _current_note(health, now)),
    ]


def _current_note(health: Health, now: datetime) -> StepNote:
    callback = health.callback
    match health.condition:
        case Condition.PENDING_APPROVAL:
            return StepNote(f"Waiting for {age(now - callback.waiting_since)}")
        case Condition.CHALLENGE_FAILED:
            passed_at = callback.challenged_at
            return StepNote("Last passed " if passed_at else "Never passed", passed_at)
        case Condition.FAILING if callback.failing_since is not None:
            return StepNote("Since ", callback.failing_since)
        case Condition.SUSPENDED:
            return StepNote(at=callback.suspended_at)
    return StepNote()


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


def iter_challenge_checks(health: Health, now: datetime) -> Iterator[ChallengeCheck]:
    """Yield the findings of the latest challenge."""
    callback, result = health.callback, health.callback.endpoint
    if callback.challenge_reason is not None:
        yield _check_failure(health)
        return
    if result is None:
        return
    proof = f"Valid HMAC response in {result.latency_ms:,}\N{NO-BREAK SPACE}ms"
    yield ChallengeCheck("check", "Secret", proof)
    if callback.url.startswith("http:"):
        text = "This machine, without TLS. Only the local demo allows that."
        yield ChallengeCheck("info", "IP address", text)
    else:
        icon = "info" if result.address is AddressClass.ALLOWED else "check"
        yield ChallengeCheck(icon, "IP address", _ADDRESS_LABELS[result.address])
    if result.certificate_names:
        yield ChallengeCheck("check", "Certificate", names=result.certificate_names[:6])
    if result.certificate_expires_at is not None:
        yield _check_expiry(result.certificate_expires_at, now)
    yield ChallengeCheck("check", "Response", "HTTP 200, no redirect")


def _check_failure(health: Health) -> ChallengeCheck:
    if health.challenge_cause is not None:
        cause = CAUSES[health.challenge_cause]
        return ChallengeCheck("close", "Last challenge", cause.advice, strong=f"{cause.label}. ")
    reason = health.callback.challenge_reason or ""
    text = health.callback.challenge_detail or CHALLENGE_FAILURES.get(reason, reason)
    return ChallengeCheck("close", "Last challenge", text, strong="Failed. ")


def _check_expiry(ends_at: datetime, now: datetime) -> ChallengeCheck:
    day = f"{ends_at.day}\N{NO-BREAK SPACE}{ends_at:%b %Y}"
    if ends_at <= now:
        text = f" on {day}. Deliveries will fail until the certificate is renewed."
        return ChallengeCheck("close", "Certificate expiry", text, strong="Expired")
    if ends_at - now < EXPIRY_WARNING:
        text = f", on {day}. Renew the certificate before then, or deliveries will fail."
        return ChallengeCheck(
            "warning", "Certificate expiry", text, strong=f"Expires in {age(ends_at - now)}"
        )
    return ChallengeCheck("check", "Certificate expiry", day)
