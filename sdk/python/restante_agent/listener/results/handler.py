"""The event handler that saves another handler's result, asks about it and delivers it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace

from restante_agent import _json
from restante_agent._internal.logs import log
from restante_agent.client import Client
from restante_agent.errors import (
    CONTENT_ERRORS,
    PayloadTooLarge,
    RestanteError,
    Stopped,
    TurnConflict,
)
from restante_agent.listener.questions import ApprovalInbox
from restante_agent.listener.results.command import ResultCommand
from restante_agent.listener.results.store import ResultStore
from restante_agent.types import Answer, RunReport, Settlement
from restante_agent.types.outcomes import Ack, Action, Ask, Outage, Reject
from restante_agent.worker.actions import action_for_result, reject_result
from restante_agent.worker.delivery import WorkerDelivery

QUESTION_TYPE = "result.confirmation"
MIN_PAYLOAD_LIMIT_BYTES = 1024
_UNKNOWN_EVENT_ID = f"evt_{'0' * 32}"
_ENDINGS = {
    "respond": "The person replied with text instead of accepting the result.",
    "expired": "Nobody answered within --approval-timeout.",
    "cancelled": "The question was cancelled.",
}


@dataclass(frozen=True, slots=True, repr=False)
class ResultHandler:
    """Runs `handler`, asks `question` in `inbox`, and runs `command`.

    The event waits for the answer on the server. The answer contains the result, so any machine can
    run the command.
    """

    handler: Callable[[WorkerDelivery], Action]
    client: Client
    store: ResultStore
    question: str | None
    inbox: ApprovalInbox | None
    command: ResultCommand | None

    def __call__(self, delivery: WorkerDelivery) -> Action:
        event, delivery.stops_if_superseded = delivery.event, True
        if (answer := event.answer) and _is_binding(answer):
            with _reporting_outages(delivery):
                return self._follow_answer(delivery, answer)
        if text := self.store.get(event):
            log.info("Using the result of an earlier attempt event_id=%s", event.event_id)
        else:
            action = self.handler(delivery)
            action = action_for_result(delivery, action) or action
            if delivery.skipped or not isinstance(action, Ack):
                return action
            text = _to_json_text(action.result)
        with _reporting_outages(delivery):
            self.store.put(event, text)
            return self._deliver(delivery, text, ask_in=self.inbox)

    def _follow_answer(self, delivery: WorkerDelivery, answer: Answer) -> Action:
        event_id, decision = delivery.event.event_id, _get_decision(answer)
        log.info("The question has ended decision=%s event_id=%s", decision, event_id)
        self.store.delete(event_id)  # The server has the result now.
        if decision == "decline":
            return _skip(delivery, {"declined": True})
        if decision == "edit":
            text = _to_json_text(answer.raw["result"]["value"])
            return self._deliver(delivery, text, ask_in=None)
        if decision == "accept" or answer.redriven:
            text = _to_json_text(answer.raw["question"]["proposal"])
            return self._deliver(
                delivery, text, ask_in=None if decision == "accept" else self.inbox
            )
        ending = _ENDINGS.get(decision, "The question ended without a person's answer.")
        return Reject(
            f"not_confirmed: {ending} Nothing was delivered. Redrive the event to ask again."
        )

    def _deliver(
        self, delivery: WorkerDelivery, text: str, *, ask_in: ApprovalInbox | None
    ) -> Action:
        """Deliver a result, or ask about it instead if `ask_in` is given."""
        event, value, result = delivery.event, _json.loads(text), _json.RawJson(text.encode())
        if value is None or (isinstance(value, str) and not value.strip()):
            log.warning("The result is empty, so nothing is delivered event_id=%s", event.event_id)
            return _skip(delivery, value)
        payload = {"text": self.question, "proposal": result}
        try:
            self._check_size(Ack(payload if ask_in else result), event.project)
        except CONTENT_ERRORS as error:
            self.store.delete(event.event_id)  # A redrive needs another result.
            code = "result_too_large" if isinstance(error, PayloadTooLarge) else "result_invalid"
            return reject_result(event.event_id, code, error)
        if ask_in:
            return Ask(ask_in.build_question(event, QUESTION_TYPE, payload))
        if self.command is None:
            return Ack(result)
        delivery.run = replace(delivery.run or RunReport(), step="Delivering the result")
        delivery.confirm_lease()
        delivery.stops_if_superseded = False  # An interrupted command may have posted already.
        delivery.raise_if_stopped()
        return self.command.deliver(delivery, text)

    def _check_size(self, ack: Ack, project: str) -> None:
        """Raise PayloadTooLarge if the server or its proxy would refuse the ack.

        Their limits are not published. A turn checks the size before it looks for the event.
        """
        if len(_json.dumps(ack.result)) > MIN_PAYLOAD_LIMIT_BYTES:
            with suppress(TurnConflict):
                self.client.leases.turn([Settlement(_UNKNOWN_EVENT_ID, 1, ack)], projects=[project])


@contextmanager
def _reporting_outages(delivery: WorkerDelivery) -> Iterator[None]:
    """Run the steps after the handler, whose errors are not the event's fault."""
    delivery.on_pause(lambda _: None)  # Each step needs the lease, so a sleep needs no stop.
    try:
        yield
    except (Outage, Stopped):
        raise
    except (OSError, RestanteError) as error:  # For example, the disk is full.
        raise Outage(f"Cannot deliver the result: {error}") from error
    finally:
        delivery.run = delivery.run and replace(delivery.run, step=None)


def _is_binding(answer: Answer) -> bool:
    """Return whether an answer decides about the result, whatever this listener's options are.

    Other handlers can ask questions too. A redrive starts over if the proposal was erased.
    """
    return answer.type == QUESTION_TYPE and not (answer.redriven and answer.question is None)


def _get_decision(answer: Answer) -> str:
    """Return a person's decision, or else the question's status."""
    is_decided = answer.answered_by and answer.result and answer.question
    return str(answer.result["decision"]) if is_decided else answer.status


def _to_json_text(value: object) -> str:
    return _json.dumps(value).decode()


def _skip(delivery: WorkerDelivery, result: object) -> Ack:
    """Complete an event so that the console tells it from one whose result was delivered."""
    delivery.run = replace(delivery.run or RunReport(), skipped=True)
    return Ack(result)
