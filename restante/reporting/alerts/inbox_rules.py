"""Turn the diagnoses of inboxes into alerts. All inboxes with the same trouble share one row."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial

from restante.ids import Prefix, encode_id
from restante.reporting.alerts.alert import Alert, Problem, Severity, TenantState
from restante.reporting.inboxes.causes import CAUSE_TEXTS
from restante.reporting.inboxes.diagnosis import (
    CAUSE_BY_TROUBLE,
    Diagnosis,
    Explanation,
    diagnose,
    explain,
)
from restante.reporting.inboxes.findings import SYMPTOMS, Trouble

MAX_EXPLAINED = 20
"""A notification gives the cause for this many inboxes of a row, and only names the others."""

_ROWS = {
    Trouble.REFUSED: (Severity.ERROR, "Refused by the server"),
    Trouble.FAILING: (Severity.ERROR, "Events failing"),
    Trouble.CALLBACK: (Severity.ERROR, "Callback failing"),
    Trouble.ACCESS: (Severity.WARNING, "May not claim its pending events"),
    Trouble.UNANSWERABLE: (Severity.WARNING, "Nobody can answer its questions"),
    Trouble.FULL: (Severity.WARNING, "Inbox almost full"),
    Trouble.OUTAGE: (Severity.WARNING, "Waiting out a long outage"),
    Trouble.STUCK: (Severity.WARNING, "Event keeps reporting an outage"),
    Trouble.OVERDUE: (Severity.WARNING, "Events overdue"),
    Trouble.DROPPED: (Severity.WARNING, "Events expired"),
    Trouble.OFFLINE: (Severity.NOTICE, "Offline with pending events"),
    Trouble.PAUSED: (Severity.NOTICE, "Paused with pending events"),
}
"""The severity of each row, and its label in notifications."""


@dataclass(frozen=True, slots=True)
class InboxGroup:
    """The inboxes that have the same trouble, most urgent first."""

    trouble: Trouble
    diagnoses: Sequence[Diagnosis]


def check_inboxes(tenant: TenantState) -> list[Alert]:
    """Return a row for each trouble that names the diagnosis of some inbox."""
    by_trouble = defaultdict[Trouble, list[Diagnosis]](list)
    for diagnosis in diagnose(tenant.inboxes, tenant.queues, only_due=tenant.only_due):
        by_trouble[diagnosis.trouble].append(diagnosis)
    groups = [InboxGroup(each, by_trouble[each]) for each in _ROWS if each in by_trouble]
    return [
        Alert("inboxes", _ROWS[group.trouble][0], group, partial(_iter_problems, tenant, group))
        for group in groups
    ]


def explain_rows(
    tenant: TenantState, alerts: Sequence[Alert], *, per_row: int
) -> dict[bytes, Explanation]:
    """Explain the first inboxes of each row of inboxes. Return the results by agent id."""
    groups = [alert.subject for alert in alerts if isinstance(alert.subject, InboxGroup)]
    return _explain(tenant, [each for group in groups for each in group.diagnoses[:per_row]])


def _explain(tenant: TenantState, diagnoses: Sequence[Diagnosis]) -> dict[bytes, Explanation]:
    found = explain(tenant.session, tenant.admin, diagnoses) if diagnoses else ()
    return {each.diagnosis.agent_id: each for each in found}


def _iter_problems(tenant: TenantState, group: InboxGroup) -> Iterator[Problem]:
    """Yield a problem for each finding. A symptom is not reported in addition to its cause."""
    due = {
        diagnosis.agent_id: [
            each for each, finding in diagnosis.findings.items() if finding.is_due()
        ]
        for diagnosis in group.diagnoses
    }
    urgent = [diagnosis for diagnosis in group.diagnoses if due[diagnosis.agent_id]]
    explanations = _explain(tenant, urgent[:MAX_EXPLAINED])
    for agent_id, findings in group.diagnoses:
        public_id = encode_id(Prefix.AGENT, agent_id)
        for trouble in findings:
            yield Problem(
                _build_label(trouble, explanations.get(agent_id)),
                public_id,
                public_id,
                is_due=trouble in due[agent_id],
                is_covered=trouble in SYMPTOMS and trouble in due[agent_id][1:],
                topic=trouble,
            )


def _build_label(trouble: Trouble, explanation: Explanation | None) -> str:
    """Return a trouble's label with its remedy, and with its cause unless the label implies it."""
    label = _ROWS[trouble][1]
    if trouble in CAUSE_BY_TROUBLE:
        return f"{label} ({CAUSE_TEXTS[CAUSE_BY_TROUBLE[trouble]].remedy})"
    return f"{label} ({' '.join(explanation.describe(trouble))})" if explanation else label
