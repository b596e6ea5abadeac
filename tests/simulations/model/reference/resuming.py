"""What happens when the holder of a lapsed lease comes back, or turns out to be gone."""

from __future__ import annotations

from tests.simulations.model.messages import MAX_RETURNED_ATTEMPTS, Claimed, Resume
from tests.simulations.model.reference.events import ModelEvent
from tests.simulations.model.reference.inboxes import UNLIMITED, Inboxes, in_claim_order


class Resuming(Inboxes):
    """Inboxes whose workers can sleep."""

    def resume(self, agent: str, request: Resume) -> list[Claimed]:
        own = [e for e in self.find("claimed", agent=agent) if e.claim_id == request.id]
        self.end_due_leases(in_claim_order(own, request.projects))
        self.run_timers(agent)
        limit = self.agents[agent].max_in_flight or UNLIMITED
        lapsed = [e for e in self.events.values() if e.agent == agent and request.id in e.lapses]
        for event in in_claim_order(lapsed, request.projects):
            self._resolve(event, request, has_room=len(self.find("claimed", agent=agent)) < limit)
        return self.list_leases(agent, request.id, request.projects)

    def _resolve(self, event: ModelEvent, request: Resume, *, has_room: bool) -> None:
        is_last = event.lapses[request.id] == event.generation
        has_failed = event.name in request.failed
        was_forgiven = event.was_forgiven(event.lapses[request.id])
        lacks_attempts = not was_forgiven and self._lacks_only_attempts(event)
        can_go_on = is_last if event.status == "pending" else lacks_attempts
        is_wanted = not (has_failed or event.superseded or self.has_passed(event.expires))
        is_listed = 1 <= request.held.get(event.name, 0) <= event.generation
        is_resumed = can_go_on and is_wanted and is_last and is_listed and has_room
        if event.name in request.running and not (is_resumed or has_failed):
            return
        is_stopped = not (is_resumed or has_failed) and event.returned < MAX_RETURNED_ATTEMPTS
        del event.lapses[request.id]
        if was_forgiven:
            event.forgiven -= is_stopped
        else:
            event.attempts = max(0, event.attempts - (is_resumed or is_stopped))
        event.returned += is_stopped
        event.runs -= is_stopped
        if can_go_on and (is_resumed or is_stopped):
            self._go_on(event)
        elif event.claim_id == request.id:
            self.report_quarantine(event)
        if is_resumed:
            self.grant_lease(event, request.id, request.lease, resumable=True)

    def _lacks_only_attempts(self, event: ModelEvent) -> bool:
        has_failed_task = event.task and not event.report_at
        has_moved_on = event.is_overtaken or event.rerouted or has_failed_task
        return event.reason == "attempts_exhausted" and not has_moved_on

    def _go_on(self, event: ModelEvent) -> None:
        """End an event's retry delay or quarantine."""
        event.report_at = None
        if event.report and self.get_status(event.report) == "pending":
            self.end(event.report, "cancelled")
        if self.has_passed(event.expires):
            self.end(event, "expired")
        elif event.superseded:
            self.end(event, "cancelled", "superseded")
        else:
            event.status, event.reason, event.until = "pending", None, None
            if event.key:
                event.key.head = event
            self.changed.append(event)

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
