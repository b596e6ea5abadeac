"""The rows of "Needs attention". The overview shows them, and members are notified of them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from restante.ids import Prefix, encode_id
from restante.models.callbacks import Callback
from restante.models.outboxes import OutboxReport
from restante.reporting.alerts.alerts import Alerts
from restante.reporting.alerts.urgency import Urgency

ProblemIds = tuple[str, str | None]
"""An ID that stays the same while a problem lasts, and the public ID of the resource to name.

Names leave the server in notifications. So the resource must be a client or a source,
which only administrators can name.
"""


class AlertKind(NamedTuple):
    """One kind of row.

    Attributes:
        label: The wording in notifications. The overview's wording is in its template.
        select: Returns the list of the row's problems, or a count that stands for one problem.
        identify: Returns the IDs of one problem.
        is_due: Returns whether one problem needs a person yet. Set it if sleep can cause the problem.
    """

    label: str
    select: Callable[[Alerts], Any]
    identify: Callable[[Any], ProblemIds]
    is_due: Callable[[Urgency, Any], bool] | None = None


def _identify_cause(cause: Any) -> ProblemIds:
    return cause.failure_signature, cause.recipient_id


def _identify_agent(item: Any) -> ProblemIds:
    return item.agent.public_id, item.agent.public_id


def _identify_callback(hook: Callback) -> ProblemIds:
    return hook.public_id, encode_id(Prefix.AGENT, hook.agent_id)


def _identify_login(login: Any) -> ProblemIds:
    return login.id.hex(), login.agent_id


def _identify_outbox(report: OutboxReport) -> ProblemIds:
    return f"{report.client.public_id} {report.outbox}", report.client.public_id


def _identify_without_name(item: Any) -> ProblemIds:
    return item.public_id, None


ALERT_KINDS: Mapping[str, AlertKind] = {
    "low_disk": AlertKind(
        "Server's disk almost full (free up space)",
        lambda a: a.low_disk and [a.low_disk],
        lambda _: ("", None),
    ),
    "refused": AlertKind(
        "Refused by the server", lambda a: a.refused, _identify_agent, Urgency.is_refusal_due
    ),
    "cause": AlertKind(
        "Events quarantined", lambda a: a.causes, _identify_cause, Urgency.is_cause_due
    ),
    "causes": AlertKind(
        "Events quarantined", lambda a: a.minor_causes, _identify_cause, Urgency.is_cause_due
    ),
    "ended_login": AlertKind(
        "Login ended (log in again on the device)", lambda a: a.ended_logins, _identify_login
    ),
    "poison_rows": AlertKind(
        "Outbox rows not published", lambda a: a.poisoned_outboxes, _identify_outbox
    ),
    "stopped_relay": AlertKind(
        "Outbox relay stopped", lambda a: a.stopped_relays, _identify_outbox, Urgency.is_relay_due
    ),
    "access": AlertKind(
        "May not claim its pending events",
        lambda a: [item for item in a.without_access if not item.agent.answered_by_people],
        _identify_agent,
        Urgency.is_access_due,
    ),
    "unanswerable": AlertKind(
        "Nobody can answer its questions",
        lambda a: [item for item in a.without_access if item.agent.answered_by_people],
        _identify_agent,
    ),
    "stopped_jobs": AlertKind("Redrive stopped", lambda a: a.stopped_jobs, _identify_without_name),
    "filling": AlertKind("Inbox almost full", lambda a: a.nearly_full, _identify_agent),
    "outages": AlertKind(
        "Waiting out a long outage", lambda a: a.outages, _identify_agent, Urgency.is_outage_due
    ),
    "stuck_events": AlertKind(
        "Event keeps reporting an outage",
        lambda a: a.stuck_events,
        _identify_agent,
        Urgency.is_stuck_event_due,
    ),
    "failing_webhooks": AlertKind(
        "Callback failing",
        lambda a: a.callbacks.failing,
        lambda health: _identify_callback(health.callback),
    ),
    "refusing_sources": AlertKind(
        "Source refused deliveries",
        lambda a: a.refusing_sources,
        lambda source: (source.public_id, source.public_id),
    ),
    "paused_schedules": AlertKind(
        "Schedule paused itself", lambda a: a.paused_schedules, _identify_without_name
    ),
    "growing": AlertKind(
        "Agent falling behind", lambda a: a.growing, _identify_agent, Urgency.is_growth_due
    ),
    "unclaimed": AlertKind(
        "Connected, but not claiming",
        lambda a: a.unclaimed,
        _identify_agent,
        Urgency.is_unclaimed_due,
    ),
    "untaken": AlertKind(
        "Expired leases not reclaimed",
        lambda a: a.stalled,
        lambda stalled: _identify_agent(stalled.inbox),
        lambda urgency, stalled: urgency.is_backlog_due(stalled.inbox),
    ),
    "failed_challenges": AlertKind(
        "Callback failed its challenge",
        lambda a: a.callbacks.challenge_failed,
        lambda health: _identify_callback(health.callback),
    ),
    "unroutable": AlertKind(
        "Assignments not routed",
        lambda a: a.unroutable,
        lambda _: ("", None),
        Urgency.is_unroutable_due,
    ),
    "ending_logins": AlertKind(
        "Login ends soon (extend it in the console)", lambda a: a.ending_logins, _identify_login
    ),
    "away": AlertKind(
        "Offline with pending events", lambda a: a.away, _identify_agent, Urgency.is_backlog_due
    ),
    "suspended": AlertKind("Callback suspended", lambda a: a.suspended, _identify_callback),
    "to_approve": AlertKind(
        "Callback pending approval", lambda a: a.to_approve, _identify_callback
    ),
    "paused": AlertKind("Paused with pending events", lambda a: a.paused, _identify_agent),
}
"""All kinds, most severe first."""
_ONE_ROW_PER_PROBLEM = ("cause", "ended_login", "poison_rows", "stopped_relay")


class Alert(NamedTuple):
    """One row. The template chooses the wording by `kind`."""

    kind: str
    subject: Any


def build_alerts(summary: Alerts, *, open_questions: int) -> list[Alert]:
    """Return a row for the reader's open questions, then the others, most severe first.

    Each major cause of quarantine, each ended login and each outbox has a row of its own.
    """
    alerts = [Alert("questions", open_questions)] if open_questions else []
    for name, kind in ALERT_KINDS.items():
        found = kind.select(summary)
        subjects = found if name in _ONE_ROW_PER_PROBLEM else [found]
        alerts += [Alert(name, subject) for subject in subjects if subject]
    return alerts


def limit_alerts(alerts: list[Alert], limit: int) -> list[Alert]:
    """Return up to `limit` rows in their order. A kind gets a second row only if every kind has one."""
    seen = {"causes"}  # This row continues the rows of the major causes.
    first_rows, further_rows = [], []
    for position, alert in enumerate(alerts):
        if alert.kind in seen:
            further_rows.append(position)
        else:
            first_rows.append(position)
        seen.add(alert.kind)
    return [alerts[position] for position in sorted((first_rows + further_rows)[:limit])]


def list_problems(summary: Alerts, urgency: Urgency) -> list[tuple[str, ProblemIds, bool]]:
    """Return the label and the IDs of every problem, and whether it needs a person yet."""
    return [
        (kind.label, kind.identify(problem), kind.is_due is None or kind.is_due(urgency, problem))
        for kind in ALERT_KINDS.values()
        if (found := kind.select(summary))
        for problem in ([found] if isinstance(found, int) else found)
    ]
