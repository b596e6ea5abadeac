"""The event handler that saves another handler's result, asks about it and delivers it."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace

from restante_agent import jsontext
from restante_agent.api_types.leases import Ack, Reject, Release, RunReport, Settlement
from restante_agent.cli.questions import MAX_WAIT_SECONDS, ApprovalInbox, EventQuestions
from restante_agent.cli.results.command import ResultCommand
from restante_agent.cli.results.store import QUESTION_TYPE, ResultStore, SavedResult
from restante_agent.client import Client
from restante_agent.clock import elapsed_seconds
from restante_agent.errors import PayloadTooLarge, RestanteError, TurnConflict
from restante_agent.worker.delivery import Delivery, Outage, Stopped, StopReason
from restante_agent.worker.settle import Action, action_for_result, reject_result

log = logging.getLogger("restante_agent")

MIN_PAYLOAD_LIMIT_BYTES = 1024
_UNKNOWN_EVENT_ID = f"evt_{'0' * 32}"
_ENDINGS = {
    "respond": "The person replied with text instead of accepting the result.",
    "expired": "Nobody answered within --approval-timeout.",
    "cancelled": "The question was cancelled.",
}


@dataclass(frozen=True, slots=True, repr=False)
class ResultHandler:
    """Runs `handler`, asks `question` in `inbox`, and runs `command`. A retry repeats only the last."""

    handler: Callable[[Delivery], Action]
    client: Client
    store: ResultStore
    question: str | None
    inbox: ApprovalInbox | None
    command: ResultCommand | None

    def __call__(self, delivery: Delivery) -> Action:
        event, deadline = delivery.event, elapsed_seconds() + MAX_WAIT_SECONDS
        if saved := self.store.get(event):
            log.info("Using the result of an earlier attempt event_id=%s", event.event_id)
        else:
            action = self.handler(delivery)
            action = action_for_result(delivery, action) or action
            if delivery.skipped or not isinstance(action, Ack):
                return action
            saved = SavedResult(jsontext.dumps(action.result).decode())
        delivery.on_pause(lambda _: None)  # Each step confirms the lease, so a sleep needs no stop.
        try:
            return self._deliver(delivery, saved, deadline)
        except Stopped:
            if delivery.stop_reason is StopReason.CANCEL_REQUESTED:
                self.store.delete(event.event_id)
            elif delivery.stop_reason is StopReason.LEASE_LOST:
                self.store.clean()
            raise
        except Outage:
            raise
        except (OSError, RestanteError) as error:  # For example, the disk is full.
            raise Outage(f"Cannot deliver the result: {error}") from error
        finally:
            delivery.run = delivery.run and replace(delivery.run, step=None)

    def _deliver(self, delivery: Delivery, saved: SavedResult, deadline: float) -> Action:
        event, value = delivery.event, jsontext.loads(saved.text)
        ack = Ack(jsontext.RawJson(saved.text.encode()))
        self.store.put(event, saved)
        if saved.decision == "decline":
            return _skip(delivery, {"declined": True})
        if value is None or (isinstance(value, str) and not value.strip()):
            log.warning("The result is empty, so nothing is delivered event_id=%s", event.event_id)
            return _skip(delivery, value)
        if saved.decision is None and self.inbox is not None:
            return self._confirm(self.inbox, delivery, saved, deadline)
        if self.command is None:
            return ack
        try:
            self._check_size(ack, event.project)
        except PayloadTooLarge as error:
            return self._reject(delivery, "result_too_large", str(error))
        _begin_step(delivery, "Delivering the result")
        return self.command.deliver(delivery, saved.text)

    def _confirm(
        self, inbox: ApprovalInbox, delivery: Delivery, saved: SavedResult, deadline: float
    ) -> Action:
        _begin_step(delivery, "Waiting for a person to confirm the result")
        delivery.needs_drain = False  # The result is saved, and the question stays open.
        questions = EventQuestions(inbox, self.store.records, delivery, QUESTION_TYPE)
        payload = {"text": self.question, "proposal": jsontext.RawJson(saved.text.encode())}
        try:
            question_id = questions.ask(payload, saved.idempotency_key)
        except ValueError as error:
            is_large = isinstance(error.__cause__, PayloadTooLarge)
            code = "result_too_large" if is_large else "result_invalid"
            return self._reject(delivery, code, f"It does not fit into a question. {error}")
        ids = f"event_id={delivery.event.event_id} question_id={question_id}"
        log.info("Waiting for confirmation %s", ids)
        answer = questions.wait(
            question_id, lambda: delivery.stopped or elapsed_seconds() > deadline
        )
        delivery.needs_drain = True
        if answer is None:
            delivery.raise_if_stopped()
            return Release(1)  # A new claim continues to wait, and uses no attempt.
        if answer["decision"] in ("accept", "decline"):
            return self._deliver(delivery, replace(saved, decision=answer["decision"]), deadline)
        if answer["decision"] == "edit":
            edited = SavedResult(jsontext.dumps(answer["value"]).decode(), "accept")
            return self._deliver(delivery, edited, deadline)
        self.store.put(delivery.event, SavedResult(saved.text))  # It gets a new idempotency key.
        questions.use_answer(question_id)
        ending = _ENDINGS.get(answer["decision"], "The question ended without a person's answer.")
        return Reject(
            f"not_confirmed: {ending} Nothing was delivered. Redrive the event to ask about the"
            " same result again."
        )

    def _check_size(self, ack: Ack, project: str) -> None:
        """Raise PayloadTooLarge if the server or its proxy would refuse the ack.

        Their limits are not published. A turn checks the size before it looks for the event.
        """
        if len(jsontext.dumps(ack.result)) > MIN_PAYLOAD_LIMIT_BYTES:
            with suppress(TurnConflict):
                self.client.turn([Settlement(_UNKNOWN_EVENT_ID, 1, ack)], projects=[project])

    def _reject(self, delivery: Delivery, code: str, cause: str) -> Reject:
        self.store.delete(delivery.event.event_id)  # A redrive needs another result.
        return reject_result(delivery.event.event_id, code, cause)


def _skip(delivery: Delivery, result: object) -> Ack:
    """Complete an event so that the console tells it from one whose result was delivered."""
    delivery.run = replace(delivery.run or RunReport(), skipped=True)
    return Ack(result)


def _begin_step(delivery: Delivery, step: str) -> None:
    """Report a step. Raises Stopped if the lease is lost or the event was cancelled."""
    delivery.run = replace(delivery.run or RunReport(), step=step)
    delivery.confirm_lease()
    delivery.raise_if_stopped()
