"""Request and reply: send a question, and long-poll for its result until a deadline.

These exchanges retry by themselves until the deadline, so the clients run them without retries.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, NoReturn, TypeVar, Unpack

from restante_agent._internal.checks import check_seconds
from restante_agent._internal.clock import count_steps
from restante_agent._internal.http import Exchange, Pause, add_jitter
from restante_agent._internal.logs import log
from restante_agent.errors import (
    TRANSIENT_ERRORS,
    AskFailed,
    AskTimedOut,
    ConfigurationError,
    IdempotencyInFlight,
    RestanteError,
    get_retry_after,
)
from restante_agent.protocol.session import ApiSession
from restante_agent.resources import Calls
from restante_agent.resources.base import DEFAULT_PROJECT, Call, build_body, quote_segment
from restante_agent.types import Assignment, EventStatus, PublishOptions, Receipt
from restante_agent.types.publishing import to_question

T = TypeVar("T")

DEFAULT_TIMEOUT_SECONDS = 60.0
MAX_WAIT_SECONDS = 30
"""The longest long poll that the server allows."""
MAX_PAUSE_SECONDS = 2.0
MIN_READ_SECONDS = 5.0
"""A response may take this long even if the deadline is nearer."""
WAKE_SECONDS = 30.0
"""If the deadline passes during a sleep, the network gets this long to come back."""
_RETRIED_ERRORS = (*TRANSIENT_ERRORS, IdempotencyInFlight)
_FAILED_STATUSES = (EventStatus.QUARANTINED, EventStatus.CANCELLED, EventStatus.EXPIRED)


def ask(
    session: ApiSession,
    to: str | None = None,
    payload: Mapping[str, Any] | None = None,
    *,
    capability: str | None = None,
    timeout: float | None = DEFAULT_TIMEOUT_SECONDS,
    require_person: bool = False,
    **fields: Unpack[PublishOptions],
) -> Exchange[Any]:
    """Send a question to an agent, wait for it to finish, and return its result.

    >>> client.ask("reviewer", {"diff": diff}, timeout=60)
    >>> client.ask(capability="review", payload={"diff": diff})

    Downtime is retried until the timeout. While a handler waits here, its worker renews the lease
    and starts other events.

    Args:
        to: The name or ID of the agent. Give either this or `capability`.
        payload: A JSON object.
        capability: Create an assignment for any agent that has this capability.
        timeout: The seconds to wait, or None to wait forever. A failed last request is repeated once.
        require_person: Accept only an answer that a person gave in the console. Only with `to`.
        **fields: The options of `publish`. The default `type` is ``request``. A repeat with the same
            `idempotency_key` waits for the first question's result. With `capability`, the only other
            options are `project`, `causation_id`, `expires_in_seconds` and `report`.

    Returns:
        The agent's result, which is any JSON value, or None if it returned none. With
        `require_person`, a dict with `decision`, `value` and `answered_by` (`id` and `email`).

    Raises:
        AskTimedOut: No result arrived in time. Pass its `event_id` to `wait_for_result` later.
        AskFailed: The event was quarantined, cancelled or expired, or no agent could take it.
            With `require_person`, the status is ``unverified`` if no person gave the result.
        RestanteError: The question could not be sent. The errors are those of `publish`.

    """
    waiter, calls = _Waiter(session, timeout, require_person=require_person), Calls(session)
    if (to is None) == (capability is None):
        raise ConfigurationError("Provide either an agent's name or a capability, but not both.")
    if not isinstance(payload, Mapping):
        raise ConfigurationError("payload must be a JSON object, such as {'text': 'Hello'}.")
    given: dict[str, Any] = build_body(**fields)
    project, key = given.pop("project", None), given.pop("idempotency_key", None)
    if to is None:
        deadline = given.pop("expires_in_seconds", None)
        unsupported = [name for name in given if name not in ("causation_id", "report")]
        if names := [*unsupported, *(["require_person"] if require_person else [])]:
            raise ConfigurationError(
                f"{', '.join(names)} cannot be combined with a capability. Ask an agent by name."
            )
        assign = calls.assignments.create(
            payload,
            capability=capability,
            project=project,
            deadline_seconds=deadline,
            idempotency_key=key,
            **given,
        )
        assignment = yield from waiter.send(assign)
        return (yield from waiter.follow(assignment, assignment.project))
    question = to_question({"to": to, "payload": payload, "project": project, **given})
    published = yield from waiter.send(calls.publish(question, idempotency_key=key))
    event = published.events[0]
    # The token of the publish also covers the receipt, which saves a token request.
    project = project or DEFAULT_PROJECT
    return (yield from waiter.follow(Receipt(event_id=event.event_id, status="pending"), project))


def wait_for_result(
    session: ApiSession,
    event_id: str,
    *,
    timeout: float | None = DEFAULT_TIMEOUT_SECONDS,
    project: str | None = None,
    require_person: bool = False,
) -> Exchange[Any]:
    """Wait like `ask` for an event that this client published, and return its result.

    Args:
        event_id: The ID of an event or an assignment. If the event belongs to an assignment that
            moves to another agent, the call follows it.
        timeout: The seconds to wait. 0 checks once, and None waits forever.
        project: Limits the token to the event's project.
        require_person: Accept only a person's answer, and return it with `answered_by`, as in `ask`.

    Raises:
        AskTimedOut: No result arrived in time.
        AskFailed: The event was quarantined, cancelled or expired, or no agent could take it.
            With `require_person`, the status is ``unverified`` if no person gave the result.
        NotFound: The event does not exist, or another client published it.

    """
    start: Assignment | Receipt = (
        Assignment(assignment_id=event_id, state="assigned")
        if quote_segment(event_id, "event_id").startswith("asg_")
        else Receipt(event_id=event_id, status="pending")
    )
    waiter = _Waiter(session, timeout, require_person=require_person)
    return (yield from waiter.follow(start, project))


class _Waiter:
    """Sends the requests of one question, and retries them until its deadline."""

    def __init__(self, session: ApiSession, timeout: float | None, *, require_person: bool) -> None:
        self._timeout = math.inf if timeout is None else timeout
        check_seconds(timeout=self._timeout)
        if not self._timeout >= 0:
            raise ConfigurationError(f"timeout must be at least 0 seconds, but it is {timeout}.")
        self._session, self._deadline = session, session.monotonic() + self._timeout
        self._pauses, self._require_person = 0, require_person
        self._clock_steps, self._woke_at = count_steps(), -math.inf
        self._sent_at = -math.inf

    @property
    def _remaining(self) -> float:
        return max(0.0, self._deadline - self._session.monotonic())

    @property
    def _retry_until(self) -> float:
        return max(self._deadline, self._woke_at + WAKE_SECONDS)

    def _is_over(self, *, has_failed: bool) -> bool:
        """Return whether to give up. What was read before a sleep is no reason to."""
        now = self._session.monotonic()
        if self._clock_steps != count_steps():
            self._clock_steps, self._woke_at = count_steps(), now
            return False
        # A process that `listen` has paused sees no step of the clock, but finds that it is late.
        is_late = now > self._deadline + (0 if has_failed else MAX_PAUSE_SECONDS)
        if is_late and self._sent_at < self._deadline:
            return False
        return now >= (self._retry_until if has_failed else self._deadline)

    def send(self, call: Call[T]) -> Exchange[T]:
        """Send a call with the same idempotency key until it succeeds, or raise its last error."""
        while True:
            try:
                return (yield from self._send_once(call))
            except _RETRIED_ERRORS as error:
                if self._is_over(has_failed=True):
                    raise
                yield self._make_pause(error)

    def follow(self, latest: Assignment | Receipt, project: str | None) -> Exchange[Any]:
        """Wait until an event or an assignment ends. `latest` is its last known state."""
        calls, error, has_asked = Calls(self._session), None, False
        while _is_open(latest):
            if has_asked and self._is_over(has_failed=error is not None):
                raise self._make_timeout_error(latest, error) from error
            seconds = math.ceil(min(MAX_WAIT_SECONDS, self._remaining))
            call: Call[Any] = (
                calls.receipts.get(latest.event_id, wait_seconds=seconds, project=project)
                if isinstance(latest, Receipt)
                else calls.assignments.get(
                    latest.assignment_id, wait_seconds=seconds, project=project
                )
            )
            sent_at, error, has_asked = self._session.monotonic(), None, True
            try:
                latest = yield from self._send_once(call)
            except _RETRIED_ERRORS as caught:
                error = caught
            # A server that is stopping or busy responds without waiting.
            is_early = self._session.monotonic() - sent_at < seconds / 2
            if error or (is_early and _is_open(latest)):
                yield self._make_pause(error)
        if isinstance(latest, Assignment):
            if latest.state == "completed":
                return self._read_result(latest)
            return _fail_assignment(latest)
        if latest.status == EventStatus.COMPLETED:
            return self._read_result(latest)
        if latest.type == "work_assignment" and latest.correlation_id:
            assignment = Assignment(
                assignment_id=latest.correlation_id, state="assigned", event_id=latest.event_id
            )
            return (yield from self.follow(assignment, project))
        return _fail_event(latest)

    def _read_result(self, completed: Assignment | Receipt) -> Any:
        if not self._require_person:
            return completed.result
        if isinstance(completed, Assignment) or (person := completed.answered_by) is None:
            raise AskFailed("unverified", "No person answered it.", event_id=completed.event_id)
        return {**completed.result, "answered_by": {"id": person.id, "email": person.email}}

    def _send_once(self, call: Call[T]) -> Exchange[T]:
        left = max(MIN_READ_SECONDS, self._remaining - call.request.hold_seconds)
        session = replace(self._session, read_seconds=min(self._session.read_seconds, left))
        self._sent_at = session.monotonic()
        return call.exchange(session)

    def _make_pause(self, error: RestanteError | None) -> Pause:
        """Return the server's `Retry-After`, or else a growing pause, up to the deadline."""
        if error is not None and not self._pauses:
            log.warning("A request failed and will be retried until the timeout: %s", error)
        self._pauses += 1
        seconds = get_retry_after(error) or min(MAX_PAUSE_SECONDS, 0.1 * self._pauses**2)
        left = max(0.0, self._retry_until - self._session.monotonic()) if error else self._remaining
        return Pause(min(left, add_jitter(seconds, self._session.random)))

    def _make_timeout_error(
        self, latest: Assignment | Receipt, error: RestanteError | None
    ) -> AskTimedOut:
        assignment_id = latest.assignment_id if isinstance(latest, Assignment) else None
        message = (
            f"{assignment_id or latest.event_id} has no result after {self._timeout:g} s."
            " It was not cancelled, so you can fetch the result later."
        )
        if error is not None:
            message += f" The last request failed: {error}"
        return AskTimedOut(message, event_id=latest.event_id, assignment_id=assignment_id)


def _is_open(latest: Assignment | Receipt) -> bool:
    if isinstance(latest, Assignment):
        return latest.state == "assigned"
    return latest.resumable or latest.status not in (EventStatus.COMPLETED, *_FAILED_STATUSES)


def _fail_event(receipt: Receipt) -> NoReturn:
    if receipt.status == EventStatus.QUARANTINED:
        error = receipt.last_error or {}
        parts = (error.get(name) for name in ("quarantine_reason", "code", "message"))
        reason = ": ".join(dict.fromkeys(filter(None, parts)))  # The first two can be equal.
        if reason.split(":")[:2] == ["rejected", " loop"]:  # The agent's own question was stopped.
            reason = reason.removeprefix("rejected: ")
    else:
        reason = receipt.cancel_reason or receipt.expiry_reason or ""
    raise AskFailed(receipt.status, reason, event_id=receipt.event_id)


def _fail_assignment(assignment: Assignment) -> NoReturn:
    reason = assignment.reason or (assignment.routing[-1].reason if assignment.routing else "")
    event_id, assignment_id = assignment.event_id, assignment.assignment_id
    raise AskFailed(assignment.state, reason, event_id=event_id, assignment_id=assignment_id)
