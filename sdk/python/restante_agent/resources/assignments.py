"""Create, read and cancel assignments."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from restante_agent._internal.handler_context import get_handler_context
from restante_agent.resources.base import (
    Call,
    build_body,
    build_create,
    build_outcome_poll,
    build_parser,
    build_post,
    list_names,
    quote_segment,
    with_project,
    with_publish_scope,
)
from restante_agent.resources.endpoints import Mode, Resource, endpoint
from restante_agent.types import Assignment

ASSIGNMENTS_PATH = "/api/v1/assignments"


class Assignments(Resource[Mode]):
    """Tasks that the server routes to a suitable agent."""

    @endpoint
    def create(
        self,
        payload: Mapping[str, Any],
        *,
        capability: str | None = None,
        candidates: Sequence[str] | None = None,
        project: str | None = None,
        policy: str | None = None,
        sticky_key: str | None = None,
        deadline_seconds: float | None = None,
        unread_timeout_seconds: float | None = None,
        max_candidates: int | None = None,
        causation_id: str | None = None,
        report: Sequence[str] = (),
        idempotency_key: str | None = None,
    ) -> Call[Assignment]:
        """Send a task to one suitable agent. The state is ``unroutable`` if there is none.

        Args:
            payload: A JSON object.
            capability: A capability that the agent must have.
            candidates: The names or IDs of the agents to choose from.
            project: The project, if it is not the client's default.
            policy: ``least_loaded`` (the default), ``sticky`` or ``in_order``.
            sticky_key: With ``sticky``, tasks with the same key go to the same agent.
            deadline_seconds: The assignment expires if it is still waiting after this time.
            unread_timeout_seconds: The task moves on if its agent does not claim it in this time.
            max_candidates: Give up after this many agents have failed. The default is 2.
            causation_id: The default is the event that is being handled.
            report: The states that send the assigning agent a ``delivery_report`` event: completed,
                unroutable, cancelled or expired.
            idempotency_key: A repeat with the same key returns the first assignment.

        Raises:
            RecipientRefused: A candidate is unknown or not in the project.
            InboxFull: The chosen agent's inbox is at its limit.

        """
        body = build_body(
            payload=payload,
            capability=capability,
            candidates=None if candidates is None else list_names(candidates),
            policy=policy,
            sticky_key=sticky_key,
            deadline_seconds=deadline_seconds,
            unread_timeout_seconds=unread_timeout_seconds,
            max_candidates=max_candidates,
            report=sorted(list_names(report)) or None,
            causation_id=causation_id or get_handler_context().causation_id,
        )
        request = build_create(ASSIGNMENTS_PATH, body, idempotency_key)
        return with_project(Call(request, build_parser(Assignment)), project)

    @endpoint
    def get(
        self, assignment_id: str, *, wait_seconds: int | None = None, project: str | None = None
    ) -> Call[Assignment]:
        """Return an assignment. The options are those of `receipts.get`. Raises NotFound."""
        path = f"{ASSIGNMENTS_PATH}/{quote_segment(assignment_id, 'assignment_id')}"
        return Call(build_outcome_poll(path, wait_seconds, project), build_parser(Assignment))

    @endpoint
    def cancel(
        self, assignment_id: str, *, reason: str | None = None, project: str | None = None
    ) -> Call[Assignment]:
        """Cancel an assignment. If an agent holds it, the state stays ``assigned`` until it stops.

        `project` is as for `rooms.post`.

        Raises:
            EventFinal: The assignment has already ended.

        """
        path = f"{ASSIGNMENTS_PATH}/{quote_segment(assignment_id, 'assignment_id')}/cancel"
        call = Call(build_post(path, reason=reason), build_parser(Assignment))
        return with_publish_scope(call, project)
