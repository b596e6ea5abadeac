"""Run the rules of "Needs attention"."""

from __future__ import annotations

from restante.reporting.alerts.alert import Alert, Severity, TenantState
from restante.reporting.alerts.rules import RULES


def load_alerts(tenant: TenantState, *, open_questions: int = 0) -> list[Alert]:
    """Return a row for the reader's open questions, and then all others, most severe first."""
    alerts = [alert for rule in RULES for alert in rule(tenant)]
    if open_questions:  # Members are notified of each question, and not of this row.
        alerts.append(Alert("questions", Severity.QUESTION, open_questions, list))
    return sorted(alerts, key=lambda alert: alert.severity)


def limit_alerts(alerts: list[Alert], limit: int) -> list[Alert]:
    """Return up to `limit` rows in their order. A kind gets a second row only if every kind has one.

    Each row of inboxes has another reason, so each counts as a kind.
    """
    seen = {"minor_causes"}  # This row continues the rows of the major causes.
    first_rows, further_rows = [], []
    for position, alert in enumerate(alerts):
        if alert.kind in seen and alert.kind != "inboxes":
            further_rows.append(position)
        else:
            first_rows.append(position)
        seen.add(alert.kind)
    return [alerts[position] for position in sorted((first_rows + further_rows)[:limit])]
