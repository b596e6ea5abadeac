"""`listen --approvals`, which turns a harness's permission requests into questions for a person."""

from __future__ import annotations

import json
import logging
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from threading import Thread
from typing import TypeVar

from restante_agent.api_types.leases import ClaimedEvent
from restante_agent.api_types.publishing import DirectoryEntry, Publication
from restante_agent.cli.harness.base import Harness, PermissionRequest
from restante_agent.cli.harness.process import Record
from restante_agent.cli.harness.store import hash_json
from restante_agent.client import Client
from restante_agent.errors import (
    CONTENT_ERRORS,
    TRANSIENT_ERRORS,
    AskFailed,
    ConfigurationError,
    EventFinal,
    Forbidden,
    IdempotencyInFlight,
    InboxFull,
    InvalidScope,
    NotFound,
    PublishScopeMissing,
    RecipientRefused,
    RestanteError,
)
from restante_agent.handler_context import get_handler_context
from restante_agent.protocol.calls.requests import generate_key
from restante_agent.untrusted import describe_sender
from restante_agent.worker.delivery import Delivery, Outage, StopReason

log = logging.getLogger("restante_agent")

T = TypeVar("T")

CHECK_SECONDS = 0.5
RETRY_SECONDS = 2.0
REUSE_SECONDS = 24 * 60 * 60
"""How long a retry may take over the question of an interrupted run."""
NO_ROOM_SECONDS = 300
"""The pause after a limit has prevented a question. Each new try calls the model."""
MAX_QUOTE_LENGTH = 48
NO_ANSWER = "Nobody approved this call in time. Finish without it, and say what is left to do."


@dataclass(frozen=True, slots=True)
class ApprovalInbox:
    """The question inbox that --approvals names."""

    client: Client
    name: str
    timeout_seconds: float

    def find(self) -> DirectoryEntry:
        """Return the inbox. Raises ConfigurationError unless the agent can ask people in it."""
        try:
            entries = self.client.agents()
        except (Forbidden, InvalidScope, PublishScopeMissing) as error:
            raise ConfigurationError(f"--approvals needs the publish scope. {error}") from error
        entry = next((e for e in entries if self.name in (e.name, e.agent_id)), None)
        if entry is None:
            raise ConfigurationError(
                f"--approvals names {self.name!r}, but this agent cannot publish to such an inbox."
                " Run `restante-agent agents` to list the inboxes."
            )
        if entry.reachability is None or entry.reachability.mode != "people":
            raise ConfigurationError(
                f"--approvals names {self.name!r}, which is not a question inbox. In the console,"
                ' fill in "Answered by" in its settings.'
            )
        return entry


class EventApprovals:
    """Asks about the tool calls of one event, one at a time.

    A question stays in the store until its answer is used. If the run is interrupted and the retry
    makes the identical call, it takes over the question, so that the person answers only once.
    """

    def __init__(self, inbox: ApprovalInbox, harness: Harness, delivery: Delivery) -> None:
        entry, event = inbox.find(), delivery.event
        self._delivery = delivery
        self._client, self._timeout_seconds = inbox.client, inbox.timeout_seconds
        self._harness, self._store, self._event = harness, harness.store, event
        self._inbox_id = entry.agent_id
        self._project = event.project if event.project in entry.projects else entry.projects[0]
        self._key = f"approval:{event.event_id}"
        self._has_expired = False

    def decide(self, request: PermissionRequest, is_abandoned: Callable[[], bool]) -> None:
        """Wait for a person, then allow or deny the call. Return early if `is_abandoned()`."""
        if self._has_expired:  # Another full wait could exceed the longest possible claim.
            request.deny(NO_ANSWER)
            return
        try:
            question_id = self._ask(request)
        except RecipientRefused:
            raise
        except InboxFull as error:
            raise Outage(
                "Cannot ask for approval, because a limit leaves no room for the question. Raise"
                f" the limit, or cancel events that count towards it. {error}",
                NO_ROOM_SECONDS,
            ) from error
        except (*CONTENT_ERRORS, ValueError) as error:
            request.deny(f"The call cannot be shown to a person: {error}")
            return
        ids = f"event_id={self._event.event_id} question_id={question_id}"
        log.info("Waiting for approval of %s %s", request.tool, ids)
        answer: Future[Record] = Future()
        Thread(target=self._fetch_answer, args=(question_id, answer), daemon=True).start()
        with get_handler_context().waiting():
            while not answer.done() and not is_abandoned():
                wait([answer], CHECK_SECONDS)
        if not is_abandoned() and self._delivery.confirm_lease():
            log.info("The question has ended decision=%s %s", answer.result()["decision"], ids)
            self._apply(question_id, answer.result(), request)

    def cancel_question(self) -> None:
        """Cancel the event's question if it is still open, unless a retry can take it over."""
        if question_id := self._store.get(self._key).get("question_id"):
            if self._expects_retry():
                return
            reason = "The call no longer waits for approval."
            try:
                with suppress(EventFinal, NotFound):
                    self._client.cancel(question_id, reason=reason, project=self._project)
            except RestanteError as error:
                log.warning("Cannot cancel the question %s: %s", question_id, error)

    def _expects_retry(self) -> bool:
        """Return whether the lease was lost, as after a suspend, and the event may run again."""
        if self._delivery.stop_reason not in (StopReason.LEASE_LOST, StopReason.LEASE_EXPIRED):
            return False
        try:
            return self._client.event(self._event.event_id).status in ("pending", "claimed")
        except RestanteError as error:  # The network is often still down after a suspend.
            return not isinstance(error, NotFound)

    def _retry(self, send: Callable[[], T]) -> T:
        """Repeat a request until the server answers, so that a sleep does not end the run."""
        while True:
            try:
                return send()
            except (*TRANSIENT_ERRORS, IdempotencyInFlight) as error:
                if isinstance(error, InboxFull):
                    raise
                self._delivery.wait_stopped(RETRY_SECONDS)
                self._delivery.raise_if_stopped()

    def _ask(self, request: PermissionRequest) -> str:
        """Return the ID of a question about exactly this call."""
        event = self._event
        payload = {"text": _describe_call(self._harness, event, request), "proposal": request.input}
        call, earlier = hash_json([self._inbox_id, payload]), self._store.get(self._key)
        if earlier.get("call") == call and time.time() - earlier["asked_at"] < REUSE_SECONDS:
            with suppress(NotFound):
                receipt = self._retry(
                    partial(self._client.receipt, earlier["question_id"], project=self._project)
                )
                if receipt.status in ("pending", "completed"):
                    return receipt.event_id
        question = Publication(
            recipients=[self._inbox_id],
            project=self._project,
            type="tool.approval",
            payload=payload,
            correlation_id=event.event_id,
            expires_in_seconds=self._timeout_seconds,
            idempotency_key=generate_key(),
            supersedes_key=self._key,  # Cancels the question that a killed listener left open.
        )
        question_id = self._retry(partial(self._client.publish, question)).events[0].event_id
        record = {"call": call, "question_id": question_id, "asked_at": time.time()}
        self._store.put(self._key, record)
        return question_id

    def _fetch_answer(self, question_id: str, answer: Future[Record]) -> None:
        try:
            result = self._client.wait_for_result(
                question_id,
                timeout=None,  # Only the server ends a question.
                project=self._project,
                require_person=True,
            )
        except AskFailed as error:
            result = {"decision": error.status}
        except Exception as error:  # noqa: BLE001 - raised again in the handler's thread
            answer.set_exception(error)
            return
        answer.set_result(result)

    def _apply(self, question_id: str, answer: Record, request: PermissionRequest) -> None:
        # Deleting comes first, so that no crash lets an answer count twice. A run that has lost its
        # lease without noticing can wait for the same question as its retry.
        is_current = self._store.get(self._key).get("question_id") == question_id
        if not (is_current and self._store.delete(self._key)):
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


def _describe_call(harness: Harness, event: ClaimedEvent, request: PermissionRequest) -> str:
    """Return a question's text. The console lists its start, which must tell calls apart."""
    targets = (
        request.input.get(name)
        for name in ("command", "file_path", "notebook_path", "url", "query")
    )
    details = {
        "Call": next(filter(None, targets), None),
        "Ordering key": event.ordering_key,
        "Event type": event.type,
        "Sender name": event.producer.name if event.producer else None,
    }
    lines = "".join(f"{name}: {_quote(str(value))}\n" for name, value in details.items() if value)
    lines += "".join(f"\n{effect}\n" for effect in request.effects)
    return (
        f"Allow {harness.title} to use {request.tool} for event …{event.event_id[-6:]}?\n\n"
        f"Unverified excerpts:\n{lines}\n"
        "The model or the sender chose the quoted text. The proposal shows the whole call.\n\n"
        f"It runs in {harness.folder}, for {event.event_id} from {describe_sender(event)}."
    )


def _quote(text: str) -> str:
    """Return both ends of untrusted text, on one line, in quotes that it cannot close."""
    if len(text) > MAX_QUOTE_LENGTH:
        half = MAX_QUOTE_LENGTH // 2
        gap = f"[{len(text) - 2 * half:,} more characters]"
        return f"{json.dumps(text[:half])}{gap}{json.dumps(text[-half:])}"
    return json.dumps(text)
