"""Put a callback's health, URL and delivery attempts into words."""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import datetime, timedelta
from http import HTTPStatus
from urllib.parse import urlsplit

from blueprints.console.common.filters import age, full_stop, plural
from restante.callbacks.challenge import CHALLENGE_TIMEOUT_SECONDS
from restante.callbacks.monitoring.attempts import DeliveryAttempt
from restante.callbacks.monitoring.health import WINDOW, Condition, Health
from restante.callbacks.monitoring.manual import TEST_TIMEOUT_SECONDS
from restante.models.callbacks import Callback, DeliveryOutcome, NetworkCause

FAILING_RUN = 5
"""After this many failed deliveries in a row, the line is red even if the endpoint is up."""

_WORD = r"(?:[a-z]{1,15}[0-9]{0,2}|[0-9]{1,4})"
_READABLE_SEGMENT = re.compile(rf"(?:{_WORD}(?:[-_.]{_WORD}){{0,3}})?")


@dataclass(frozen=True, slots=True)
class CauseText:
    """A network failure as a noun, as the end of "the delivery …", and with what to check."""

    label: str
    predicate: str
    advice: str


CAUSES: dict[NetworkCause | None, CauseText] = {
    None: CauseText(
        "No response",
        "got no response",
        "Check DNS, the TLS certificate and the firewall. The console shows which of them "
        "failed while the callback is approved.",
    ),
    NetworkCause.LOOKUP: CauseText(
        "DNS lookup failed",
        "failed at the DNS lookup",
        "The host name did not resolve. Check its DNS records.",
    ),
    NetworkCause.BLOCKED: CauseText(
        "Blocked by the address policy",
        "failed the address policy",
        "The server does not allow requests to this URL, so it sent nothing. The host name must "
        "resolve to public IP addresses only, unless RESTANTE_EGRESS_ALLOW lists it. A local demo "
        "allows the port after its own, so register the receiver again if that port has changed.",
    ),
    NetworkCause.CONNECT: CauseText(
        "Connection failed",
        "could not connect",
        "The host name resolved, but no connection could be opened. Check that the endpoint is "
        "running, and check the firewall.",
    ),
    NetworkCause.TLS: CauseText(
        "TLS failed",
        "failed with a TLS error",
        "Check that the certificate matches the host name and includes its intermediate "
        "certificates.",
    ),
    NetworkCause.TLS_EXPIRED: CauseText(
        "Certificate expired",
        "failed because the certificate has expired",
        "Renew the endpoint's TLS certificate, and reload its web server.",
    ),
    NetworkCause.TIMEOUT: CauseText(
        "Timed out",
        "timed out",
        "The endpoint stalled or was too slow. A delivery may take the callback's timeout_seconds, "
        f"a test {TEST_TIMEOUT_SECONDS} seconds and a challenge {CHALLENGE_TIMEOUT_SECONDS:.0f}.",
    ),
    NetworkCause.SHUTDOWN: CauseText(
        "Interrupted by a shutdown",
        "ended with a shutdown of Restante",
        "Restante stopped before the endpoint responded. After the handler's timeout, it sends the "
        "event again without using an attempt, so the work may run twice.",
    ),
    NetworkCause.PROTOCOL: CauseText(
        "Lost or invalid response",
        "got no valid HTTP response",
        "The endpoint closed the connection or sent a malformed response. Check its log.",
    ),
}
_CHALLENGE_SUMMARIES = {
    "status": "the endpoint did not return HTTP 200",
    "body": "the response had no challenge_response field",
    "signature": "the response did not match the secret",
}
_STYLES = {
    Condition.VERIFYING: ("Verifying", "clock", ""),
    Condition.CHALLENGE_FAILED: ("Challenge failed", "quarantined", "red"),
    Condition.PENDING_APPROVAL: ("Pending approval", "clock", "amber"),
    Condition.REJECTED: ("Rejected", "refused", ""),
    Condition.SUSPENDED: ("Suspended", "paused", "amber"),
    Condition.AGENT_INACTIVE: ("Not delivering", "disabled", "amber"),
    Condition.AGENT_PAUSED: ("Agent paused", "paused", "amber"),
    Condition.MISSING_SCOPES: ("Not delivering", "warning", "amber"),
    Condition.FAILING: ("Failing", "quarantined", "red"),
    Condition.EVENT_FAILED: ("Event failed", "warning", "amber"),
    Condition.RESUMED: ("Resumed", "info", "amber"),
    Condition.NEVER_DELIVERED: ("Ready", "info", ""),
    Condition.HEALTHY: ("Healthy", "completed", "green"),
}
_FIXED_TEXTS = {
    Condition.VERIFYING: "a challenge is in progress.",
    Condition.PENDING_APPROVAL: "the challenge passed.",
    Condition.AGENT_INACTIVE: "the agent is disabled or removed.",
    Condition.AGENT_PAUSED: "events stay in the inbox until the agent is resumed.",
    Condition.MISSING_SCOPES: "the agent lacks the required scopes.",
    Condition.RESUMED: "no delivery has been attempted since the last failure.",
    Condition.NEVER_DELIVERED: "the callback is active, and no delivery has finished yet.",
}


@dataclass(frozen=True, slots=True)
class HealthLine:
    """A health line, such as `Failing: last 7 deliveries returned HTTP 502`.

    Attributes:
        tone: `red`, `amber`, `green` or empty.
        text: The words after the label. They can contain a reason or an error code, which are untrusted.
    """

    label: str
    icon: str
    tone: str
    text: str


def describe_health(health: Health, now: datetime) -> HealthLine:
    """Return the health line that every page shows for a callback."""
    callback, style = health.callback, _STYLES[health.condition]
    match health.condition:
        case Condition.FAILING:
            text = _describe_outage(health)
            if health.next_retry_at is not None:
                text += f" Next retry within {age(max(health.next_retry_at - now, timedelta(seconds=1)))}."
        case Condition.EVENT_FAILED:
            text = f"the endpoint is up, but the {_describe_failures(health)}"
            if len(health.failures) >= FAILING_RUN:
                style = "Failing events", "quarantined", "red"
        case Condition.CHALLENGE_FAILED:
            text = _describe_challenge(health)
        case Condition.SUSPENDED | Condition.REJECTED:
            text = full_stop(callback.status_reason or "no reason was recorded")
        case Condition.HEALTHY:
            text = f"last delivery succeeded {age(now - (health.delivered_at or now))} ago."
            if failed := len(health.recent) - health.successes:
                text += f" {failed} of the last {len(health.recent)} deliveries failed."
        case _:
            text = _FIXED_TEXTS[health.condition]
    return HealthLine(*style, text)


def describe_remedy(health: Health) -> str:
    """Return what to check for a callback that is failing or has failed its challenge."""
    if health.callback.challenge_reason == "signature":
        return health.callback.challenge_detail or (
            "Set RESTANTE_CALLBACK_SECRET at the endpoint to the callback's secret, or register the "
            "callback again with the endpoint's secret."
        )
    if health.callback.challenge_reason not in (None, *_CHALLENGE_SUMMARIES):
        return CAUSES[health.challenge_cause].advice
    if health.callback.challenge_reason == "body":
        return (
            "Check that the URL reaches the receiver, and not a page such as a maintenance notice."
        )
    return explain_result(health.failures[0]) if health.failures else "Check the endpoint's log."


def _describe_challenge(health: Health) -> str:
    unreachable = f"the request {CAUSES[health.challenge_cause].predicate}"
    return f"{_CHALLENGE_SUMMARIES.get(health.callback.challenge_reason or '', unreachable)}."


def _describe_outage(health: Health) -> str:
    """Describe the failed deliveries and the failed challenge, as far as they differ."""
    if health.callback.challenge_reason is None:
        return _describe_failures(health)
    if not health.recent or health.recent[0].succeeded:
        return f"in the last challenge, {_describe_challenge(health)}"
    if health.challenge_cause and health.challenge_cause is health.recent[0].cause:
        return _describe_failures(health)
    return f"{_describe_failures(health)} In the last challenge, {_describe_challenge(health)}"


def _describe_failures(health: Health) -> str:
    if not health.failures:  # The attempts have been pruned.
        return "the last delivery failed."
    latest, count = health.failures[0], len(health.failures)
    result = _predicate(latest)
    if health.recent[0].succeeded:
        return f"a recent delivery {result}."
    if count == 1:
        return f"last delivery {result}."
    subject = f"last {count}{' or more' if count == WINDOW else ''} deliveries"
    if count < WINDOW and all(_predicate(attempt) == result for attempt in health.failures):
        return f"{subject} {result}."
    return f"{subject} failed. The latest {result}."


def _predicate(attempt: DeliveryAttempt) -> str:
    if attempt.status is None:
        return CAUSES[attempt.cause].predicate
    if attempt.error_code is not None:
        return f"ended with the handler's error {attempt.error_code}"
    return f"returned HTTP {attempt.status}"


def describe_success_rate(health: Health) -> tuple[str, str] | None:
    """Return the rate and its window, such as `96%` and `last 50 deliveries`, or None if there is none."""
    total = len(health.recent)
    if not total:
        return None
    window = "last delivery" if total == 1 else f"last {plural(total, 'delivery', 'deliveries')}"
    return f"{100 * health.successes // total}%", window


def describe_result(attempt: DeliveryAttempt) -> str:
    """Return an attempt's result, such as `HTTP 502 Bad Gateway` or `DNS lookup failed`.

    It can contain a handler's error code, which is untrusted.
    """
    if attempt.status is None:
        return CAUSES[attempt.cause].label
    if attempt.error_code is not None:
        return f"Handler error: {attempt.error_code}"
    if attempt.outcome is DeliveryOutcome.RELEASED:
        return "Released by the handler"
    try:
        return f"HTTP {attempt.status} {HTTPStatus(attempt.status).phrase}"
    except ValueError:
        return f"HTTP {attempt.status}"


def explain_result(attempt: DeliveryAttempt) -> str:
    """Return what an attempt's result means, and what to check if it failed."""
    if attempt.status is None:
        return CAUSES[attempt.cause].advice
    if attempt.succeeded and attempt.event_id is None:
        return (
            f"The endpoint accepted the {'test delivery' if attempt.is_test else 'notification'}."
        )
    if attempt.is_test and attempt.outcome is DeliveryOutcome.GONE:
        return "The same response to a real delivery would suspend the callback."
    if attempt.timed_out:
        return (
            "A proxy or the receiver stopped waiting for the handler. Check that the proxy's timeout "
            "is as long as the callback's, and that the receiver's clock is correct."
        )
    if 200 <= attempt.status < 300 and attempt.outcome is DeliveryOutcome.USES_NO_ATTEMPT:
        return (
            "This response did not complete the event, and used no attempt. Check that the URL "
            "reaches the receiver, and not a page such as a maintenance notice."
        )
    if 300 <= attempt.status < 400:
        return "Restante does not follow redirects. The agent must register the final URL."
    if attempt.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
        return (
            "Check that the endpoint uses the current secret, that its clock is correct, and that "
            "the callback has the headers that its gateway requires."
        )
    if (
        attempt.status == HTTPStatus.SERVICE_UNAVAILABLE
        and attempt.outcome is DeliveryOutcome.USES_NO_ATTEMPT
    ):
        return (
            "The endpoint or its proxy is unavailable, or has reached a rate limit. If the handler "
            "reported an outage, the agent's page shows the reason. Otherwise, check their logs."
        )
    return _EXPLANATIONS[attempt.outcome]


_EXPLANATIONS = {
    DeliveryOutcome.DELIVERED: "The endpoint accepted the event, which completed it.",
    DeliveryOutcome.ACCEPTED: "The endpoint accepted the event, and must acknowledge it through the API.",
    DeliveryOutcome.RELEASED: "The handler returned the event to the inbox, which used no attempt.",
    DeliveryOutcome.GONE: "This status tells Restante to suspend the callback.",
    DeliveryOutcome.USES_ATTEMPT: "This failure used one of the event's attempts. After the last "
    "attempt, the event is quarantined. Check the endpoint's log.",
    DeliveryOutcome.USES_NO_ATTEMPT: "The request reached the endpoint or a proxy in front of it, which "
    "returned an error. This used no attempt. Check their logs.",
}


def callback_host(callback: Callback) -> str:
    """Return the host of the callback's URL, with the port unless it is 443."""
    return urlsplit(callback.url).netloc


def callback_origin(callback: Callback) -> str:
    """Return the scheme and the host of the callback's URL."""
    return f"{urlsplit(callback.url).scheme}://{callback_host(callback)}"


def masked_path(callback: Callback) -> str:
    """Return the URL's path, with `…` for the query and for each segment that may be a token.

    Only segments that consist of a few short lowercase words or numbers are kept.
    """
    url = urlsplit(callback.url)
    segments = (part if _READABLE_SEGMENT.fullmatch(part) else "…" for part in url.path.split("/"))
    return "/".join(segments) + ("?…" if url.query else "")
