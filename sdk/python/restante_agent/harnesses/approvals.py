"""`listen --approvals`, which turns a harness's permission requests into questions for a person."""

from __future__ import annotations

from collections.abc import Callable

from restante_agent._internal.logs import log
from restante_agent.harnesses.base import Harness, PermissionRequest
from restante_agent.harnesses.process import Record
from restante_agent.listener.questions import ApprovalInbox, EventQuestions
from restante_agent.worker.delivery import WorkerDelivery

NO_ANSWER = "Nobody approved this call in time. Finish without it, and say what is left to do."


class EventApprovals:
    """Asks about the tool calls of one event, one at a time."""

    def __init__(self, inbox: ApprovalInbox, harness: Harness, delivery: WorkerDelivery) -> None:
        self.questions = EventQuestions(inbox, harness.store, delivery)
        self._harness, self._event = harness, delivery.event
        self._has_expired = False

    def decide(self, request: PermissionRequest, is_abandoned: Callable[[], bool]) -> None:
        """Wait for a person, then allow or deny the call. Return early if `is_abandoned()`."""
        if self._has_expired:  # Another full wait could exceed the longest possible claim.
            request.deny(NO_ANSWER)
            return
        payload = {
            **request.effects,
            "proposal": request.input,
            "tool": request.tool,
            "folder": str(self._harness.folder.resolve()),
        }
        try:
            question_id = self.questions.ask(payload)
        except ValueError as error:
            request.deny(f"The call cannot be shown to a person: {error}")
            return
        ids = f"event_id={self._event.event_id} question_id={question_id}"
        log.info("Waiting for approval of %s %s", request.tool, ids)
        if (answer := self.questions.wait(question_id, is_abandoned)) is not None:
            self._apply(question_id, answer, request)

    def _apply(self, question_id: str, answer: Record, request: PermissionRequest) -> None:
        # This comes first, so that no crash lets an answer count twice. A run that has lost its
        # lease without noticing can wait for the same question as its retry.
        if not self.questions.use_answer(question_id):
            request.deny("Another run of this event has taken over this call.")
            return
        match answer:
            case {"decision": "accept"}:
                request.allow(request.input)
            case {"decision": "edit", "value": dict(edited)} if edited:
                # Claude Code would replace an empty input with the original one.
                request.allow(edited)
            case {"decision": "respond", "value": str(text)}:
                request.deny(f"The person did not approve this call, and replied: {text}")
            case {"decision": "expired"}:
                self._has_expired = True
                request.deny(NO_ANSWER)
            case _:
                request.deny("This call was not approved. Do not try it in another way.")
