"""Saving another handler's result, asking about it, and delivering it with `listen --on-result`.

The result is saved so that a retry does not run the handler again.
"""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from threading import Event, Thread

from restante_agent import _json
from restante_agent._internal.logs import log
from restante_agent.client import Client
from restante_agent.errors import (
    CONTENT_ERRORS,
    NotFound,
    PayloadTooLarge,
    RestanteError,
    TurnConflict,
)
from restante_agent.job.outcomes import action_for_result, reject_result
from restante_agent.runner.listener.child_process import ChildProcess
from restante_agent.runner.listener.command_handler import CommandHandler
from restante_agent.runner.listener.questions import ApprovalInbox
from restante_agent.runner.listener.record_store import RecordStore, hash_json
from restante_agent.types import ClaimedEvent, RunReport, SavedAnswer, Settlement
from restante_agent.types.outcomes import Ack, Action, AttemptFailed, Outage, Reject, Waiting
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

    def _follow_answer(self, delivery: WorkerDelivery, answer: SavedAnswer) -> Action:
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
            return Waiting(ask_in.build_question(event, QUESTION_TYPE, payload))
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
    except (OSError, RestanteError) as error:  # For example, the disk is full.
        raise Outage(f"Cannot deliver the result: {error}") from error
    finally:
        delivery.run = delivery.run and replace(delivery.run, step=None)


def _is_binding(answer: SavedAnswer) -> bool:
    """Return whether an answer decides about the result, whatever this listener's options are.

    Other handlers can ask questions too. A redrive starts over if the proposal was erased.
    """
    return answer.type == QUESTION_TYPE and not (answer.redriven and answer.question is None)


def _get_decision(answer: SavedAnswer) -> str:
    """Return a person's decision, or else the question's status."""
    is_decided = answer.answered_by and answer.result and answer.question
    return str(answer.result["decision"]) if is_decided else answer.status


def _to_json_text(value: object) -> str:
    return _json.dumps(value).decode()


def _skip(delivery: WorkerDelivery, result: object) -> Ack:
    """Complete an event so that the console tells it from one whose result was delivered."""
    delivery.run = replace(delivery.run or RunReport(), skipped=True)
    return Ack(result)


@dataclass(frozen=True, slots=True, repr=False, kw_only=True)
class ResultCommand(CommandHandler):
    """A command that gets a result on stdin and in a file in `directory`. Its stdout is not used."""

    directory: Path

    def deliver(self, delivery: WorkerDelivery, text: str) -> Action:
        """Run the command with a result, which is JSON text. An Ack has that result."""
        result, value = _json.RawJson(text.encode()), _json.loads(text)
        with tempfile.NamedTemporaryFile(dir=self.directory, suffix=".txt", delete=False) as file:
            file.write((value if isinstance(value, str) else text).encode())
        command = replace(
            self,
            environ={**self.environ, "RESTANTE_RESULT_FILE": file.name},
            added_fields={"result": _json.loads_keeping_numbers(text)},
        )
        try:
            action = command(delivery)
        finally:
            Path(file.name).unlink(missing_ok=True)
        if isinstance(action, AttemptFailed):
            # The sender reads the message, and the command's output can contain its token.
            message = "The --on-result command failed. See the trace or the listener's log."
            code, output = f"on_result_{action.code}", action.trace or action.message
            return AttemptFailed(code, message, outcome=action.outcome, trace=output)
        return Ack(result) if isinstance(action, Ack) else action

    def _read_result(self, delivery: WorkerDelivery, child: ChildProcess) -> Action:
        return Ack()


CLEAN_SECONDS = 300
EXIT_SECONDS = 5


class ResultStore:
    """Keeps each result's JSON text in a private file until its event has ended."""

    def __init__(self, directory: Path, client: Client) -> None:
        self.records = RecordStore(directory)
        self._client = client.with_options(max_retries=0)

    def get(self, event: ClaimedEvent) -> str | None:
        record = self.records.get(event.event_id)
        return record["result"]["text"] if record.get("content") == _hash(event) else None

    def put(self, event: ClaimedEvent, text: str) -> None:
        record = {"event_id": event.event_id, "content": _hash(event), "result": {"text": text}}
        self.records.put(event.event_id, record)

    def delete(self, event_id: str) -> None:
        self.records.delete(event_id)

    def clean(self) -> None:
        """Delete the results of events that have ended, perhaps without a listener."""
        try:
            self.records.prune()
            for record in self.records:
                if "event_id" in record and self._has_ended(record["event_id"]):
                    self.delete(record["event_id"])
        except (OSError, RestanteError) as error:
            log.info("Cannot delete the saved results of ended events now: %s", error)

    @contextmanager
    def cleaning(self) -> Iterator[None]:
        """Call `clean` at the start of the block, at intervals, and at its end."""
        has_ended = Event()

        def repeat() -> None:
            self.clean()
            while not has_ended.wait(CLEAN_SECONDS):
                self.clean()
            self.clean()

        thread = Thread(target=repeat, daemon=True)
        thread.start()
        try:
            yield
        finally:
            has_ended.set()
            thread.join(EXIT_SECONDS)

    def _has_ended(self, event_id: str) -> bool:
        try:
            status = self._client.events.get(event_id).status
        except NotFound:
            return True
        if status in ("cancelled", "expired"):
            log.info(
                "Dropping the result of an ended event status=%s event_id=%s", status, event_id
            )
        return status in ("completed", "cancelled", "expired")


def _hash(event: ClaimedEvent) -> str:
    return hash_json([event.project, event.type, event.payload])
