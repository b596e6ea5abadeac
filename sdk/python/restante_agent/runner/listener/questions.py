"""The questions that `listen` asks a person, for --approvals and --confirm."""

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import Future, InvalidStateError, wait
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from threading import Thread
from typing import Any, TypeVar

from restante_agent import _json, errors
from restante_agent._internal.handler_context import get_handler_context
from restante_agent._internal.logs import log
from restante_agent.client import Client
from restante_agent.resources.base import (
    Call,
    build_parser,
    build_post,
    generate_key,
)
from restante_agent.runner.listener.record_store import RecordStore, hash_json
from restante_agent.types import DirectoryEntry, Event, Publication, StopReason
from restante_agent.types.outcomes import Outage
from restante_agent.worker.actions import NO_ROOM_SECONDS
from restante_agent.worker.delivery import WorkerDelivery

T = TypeVar("T")

CHECK_SECONDS = 0.5
RETRY_SECONDS = 2.0
REUSE_SECONDS = 24 * 60 * 60
"""How long a retry may take over the question of an interrupted run."""
MAX_WAIT_SECONDS = 20 * 60 * 60  # A claim ends after 24 hours.
POLL_SECONDS = 300


@dataclass(frozen=True, slots=True)
class _DefaultInbox:
    agent_id: str | None = None
    projects: tuple[str, ...] = ()
    reason: str | None = None


@dataclass(frozen=True, slots=True)
class ApprovalInbox:
    """The question inbox with this name or ID, or that of the member who approved the login."""

    client: Client
    name: str | None
    timeout_seconds: float

    def find(self) -> DirectoryEntry:
        """Return the inbox. Raises ConfigurationError unless the agent can ask people in it."""
        try:
            return self._find_default() if self.name is None else self._find_by_name()
        except (errors.Forbidden, errors.InvalidScope) as error:
            raise errors.ConfigurationError(
                f"Asking a person needs the publish scope. {error}"
            ) from error

    def build_question(self, event: Event, kind: str, payload: dict[str, Any]) -> Publication:
        """Return a question about an event. It replaces any open one of the same type."""
        entry = self.find()
        return Publication(
            recipients=[entry.agent_id],
            project=event.project if event.project in entry.projects else entry.projects[0],
            type=kind,
            payload=payload,
            correlation_id=event.event_id,
            causation_id=event.event_id,
            expires_in_seconds=self.timeout_seconds,
            supersedes_key=f"{kind.rpartition('.')[2]}:{event.event_id}",
        )

    def _find_default(self) -> DirectoryEntry:
        call = Call(build_post("/api/v1/question-inbox"), build_parser(_DefaultInbox))
        try:
            found = self.client.perform(call)
        except errors.Conflict as error:
            found = _DefaultInbox(reason=f"The server cannot create a question inbox. {error}")
        if found.agent_id is None:
            raise errors.ConfigurationError(
                f"There is nobody to ask. {found.reason} To name an inbox, pass --approvals NAME."
            )
        return DirectoryEntry(agent_id=found.agent_id, name=found.agent_id, projects=found.projects)

    def _find_by_name(self) -> DirectoryEntry:
        entries = self.client.agents.list()
        entry = next((e for e in entries if self.name in (e.name, e.agent_id)), None)
        if entry is None:
            raise errors.ConfigurationError(
                f"--approvals names {self.name!r}, but this agent cannot publish to such an inbox."
                " Run `restante-agent agents` to list the inboxes."
            )
        if entry.presence is None or entry.presence.mode != "people":
            raise errors.ConfigurationError(
                f"--approvals names {self.name!r}, which is not a question inbox. In the console,"
                ' fill in "Answered by" in its settings.'
            )
        return entry


class EventQuestions:
    """Asks about the tool calls of one event, one at a time and under the event's lease.

    A question stays in the store until its answer is used. If the run is interrupted and the retry
    asks the identical question, it takes over the first, so that the person answers only once.
    """

    def __init__(self, inbox: ApprovalInbox, store: RecordStore, delivery: WorkerDelivery) -> None:
        self._delivery, self._store, self._event = delivery, store, delivery.event
        self._client = inbox.client
        self._question = inbox.build_question(delivery.event, "tool.approval", {})
        self._project, self._key = self._question.project, self._question.supersedes_key

    def ask(self, payload: dict[str, Any]) -> str:
        """Return the ID of a question with exactly this payload.

        Raises:
            Outage: A limit leaves no room for the question.
            ValueError: The payload cannot be sent, for example because it is too large.
            Stopped: The event was cancelled or superseded, or its lease is lost.

        """
        self._delivery.stops_if_superseded = True
        self._delivery.confirm_lease()
        self._delivery.raise_if_stopped()
        try:
            return self._find_or_publish(payload)
        except errors.RecipientRefused:
            raise
        except errors.InboxFull as error:
            raise Outage(
                "Cannot ask for approval, because a limit leaves no room for the question. Raise"
                f" the limit, or cancel events that count towards it. {error}",
                NO_ROOM_SECONDS,
            ) from error
        except errors.CONTENT_ERRORS as error:
            raise ValueError(str(error)) from error

    def wait(self, question_id: str, is_abandoned: Callable[[], bool]) -> dict[str, Any] | None:
        """Return a person's answer, or None if `is_abandoned()` or the lease is lost.

        If the question ends without an answer, `decision` is its status, such as `expired`.
        """
        answer: Future[dict[str, Any]] = Future()
        Thread(target=self._fetch_answer, args=(question_id, answer), daemon=True).start()
        with get_handler_context().waiting():
            while not answer.done() and not is_abandoned():
                wait([answer], CHECK_SECONDS)
        if answer.cancel() or is_abandoned() or not self._delivery.confirm_lease():
            return None
        ids = f"event_id={self._event.event_id} question_id={question_id}"
        log.info("The question has ended decision=%s %s", answer.result()["decision"], ids)
        return answer.result()

    def use_answer(self, question_id: str) -> bool:
        """Forget a question. Of the runs that waited for it, only one gets True."""
        is_current = self._store.get(self._key).get("question_id") == question_id
        return is_current and self._store.delete(self._key)

    def cancel(self) -> None:
        """Cancel the event's question if it is still open, unless a retry can take it over."""
        if (record := self._store.get(self._key)) and not self._expects_retry():
            question_id, reason = record["question_id"], "The agent no longer waits for approval."
            try:
                with suppress(errors.EventFinal, errors.NotFound):
                    self._client.events.cancel(
                        question_id, reason=reason, project=record.get("project")
                    )
            except errors.RestanteError as error:
                log.warning("Cannot cancel the question %s: %s", question_id, error)

    def _expects_retry(self) -> bool:
        """Return whether the lease was lost, as after a suspend, and the event may run again."""
        if self._delivery.stop_reason not in (StopReason.LEASE_LOST, StopReason.LEASE_EXPIRED):
            return False
        try:
            return self._client.events.get(self._event.event_id).status in ("pending", "claimed")
        except errors.RestanteError as error:  # The network is often still down after a suspend.
            return not isinstance(error, errors.NotFound)

    def _retry(self, send: Callable[[], T]) -> T:
        """Repeat a request until the server answers, so that a sleep does not end the run."""
        while True:
            try:
                return send()
            except (*errors.TRANSIENT_ERRORS, errors.IdempotencyInFlight) as error:
                if isinstance(error, errors.InboxFull):
                    raise
                self._delivery.wait_stopped(RETRY_SECONDS)
                self._delivery.raise_if_stopped()

    def _find_or_publish(self, payload: dict[str, Any]) -> str:
        call = hash_json([*self._question.recipients, _json.loads(_json.dumps(payload))])
        earlier = self._store.get(self._key)
        is_recent = time.time() - earlier.get("asked_at", 0) < REUSE_SECONDS
        if earlier.get("call") == call and is_recent:
            fetch = partial(
                self._client.receipts.get, earlier["question_id"], project=self._project
            )
            with suppress(errors.NotFound):
                receipt = self._retry(fetch)
                if receipt.status in ("pending", "completed"):
                    return receipt.event_id
        question = replace(self._question, payload=payload, idempotency_key=generate_key())
        question_id = self._retry(partial(self._client.publish, question)).events[0].event_id
        record = {"call": call, "question_id": question_id, "asked_at": time.time()}
        self._store.put(self._key, record | {"project": self._project})
        return question_id

    def _fetch_answer(self, question_id: str, answer: Future[dict[str, Any]]) -> None:
        fetch = partial(self._client.wait_for_result, project=self._project, require_person=True)
        with suppress(InvalidStateError):  # The handler has stopped waiting.
            while not answer.done():
                try:
                    answer.set_result(fetch(question_id, timeout=POLL_SECONDS))
                except errors.AskTimedOut:
                    continue  # Only the server ends a question.
                except errors.AskFailed as error:
                    answer.set_result({"decision": error.status})
                except Exception as error:  # noqa: BLE001 - raised again in the handler's thread
                    answer.set_exception(error)
