"""What happens when the holder of a lapsed lease comes back, or turns out to be gone."""

from __future__ import annotations

from tests.model.messages import Claimed, Resume
from tests.model.reference.events import Event, Lapse
from tests.model.reference.inboxes import UNLIMITED, Inboxes, in_claim_order


class Resuming(Inboxes):
    """Inboxes whose workers can sleep."""

    def resume(self, agent: str, request: Resume) -> list[Claimed]:
        own = [e for e in self.find("claimed", agent=agent) if e.claim_id == request.id]
        self.end_due_leases(in_claim_order(own, request.projects))
        self.run_timers(agent)
        limit = self.agents[agent].max_in_flight or UNLIMITED
        lapsed = [e for e in self.events.values() if e.agent == agent and request.id in e.lapses]
        for event in in_claim_order(lapsed, request.projects):
            lapse = event.lapses.pop(request.id)
            event.attempts -= 1
            if not self._undo(event, lapse):
                continue
            is_listed = 1 <= request.held.get(event.name, 0) <= event.generation
            if is_listed and len(self.find("claimed", agent=agent)) < limit:
                self.grant_lease(event, request.id, request.lease, resumable=True)
        return self.list_leases(agent, request.id, request.projects)

    def _undo(self, event: Event, lapse: Lapse) -> bool:
        """Undo what a lapse did to its event. Return whether the event can be claimed now."""
        if lapse is not event.last_lapse or event.status not in ("pending", "quarantined"):
            return False
        has_failed_task = event.task and event.status == "quarantined" and not event.report_at
        if lapse.is_overtaken or event.rerouted or has_failed_task:
            self.report_quarantine(event)
            return False
        event.report_at = None
        if lapse.report and self.get_status(lapse.report) == "pending":
            self.end(lapse.report, "cancelled")
        if self.has_passed(event.expires):
            self.end(event, "expired")
        elif event.superseded:
            self.end(event, "cancelled", "superseded")
        else:
            event.status, event.reason, event.until = "pending", None, None
            if event.key:
                event.key.head = event
            self.changed.append(event)
        return event.status == "pending"

    def restart_worker(self, agent: str) -> int:
        """Release the worker's leases, and return how many. It has forgotten its claim IDs."""
        live = [e for e in self.find("claimed", agent=agent) if not self.has_passed(e.until)]
        for event in live:
            self.end_lease(event, "release")
        self.follow_changes()
        self.run_timers(agent)
        for event in self.find("quarantined", agent=agent):
            self.report_quarantine(event)
        return len(live)

    def report_overdue(self) -> None:
        for event in self.find("quarantined"):
            if self.has_passed(event.report_at):
                self.report_quarantine(event)
