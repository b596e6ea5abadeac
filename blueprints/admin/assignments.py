"""The endpoint that reassigns an assignment to another agent."""

from __future__ import annotations

from typing import Any

from pydantic import Field

from blueprints.admin.blueprint import admin, any_permission
from blueprints.api import schemas
from blueprints.api.call import ApiRequest, ApiResponse
from blueprints.api.endpoint import Router
from blueprints.api.fields import AgentAddress, Reason, RequestModel
from blueprints.api.idempotency import IDEMPOTENCY_PROBLEMS, run_once
from blueprints.producers.assignments import ASSIGNMENT_EXAMPLE, Assignment, render_assignment
from restante.accounts.names import resolve_agent_id
from restante.coordination.reassign import reassign
from restante.errors import EventFinal
from restante.permissions.roles import Permission
from restante.session import Session
from restante.storage.ids import Prefix, decode_id

router = Router(admin, tag="Assignments")


class ReassignRequest(RequestModel):
    """The agent to move an assignment to, and the reason."""

    agent_id: AgentAddress | None = Field(
        None,
        description="The name or ID of the new agent. It must be active, have the `claim` grant "
        "in the project and have space in its inbox. By default, the assignment's policy chooses "
        "among the agents that have not had it yet.",
    )
    reason: Reason = Field(description="Why you are reassigning the assignment.")
    force: bool = Field(
        False,
        description="Reassign even if the event is claimed. The current agent is asked to stop, "
        "but may finish the work anyway. Its ack no longer affects the assignment.",
    )


_FIRST_ROUTING_EXAMPLE: dict[str, Any] = ASSIGNMENT_EXAMPLE["routing"][0]
REASSIGNED_EXAMPLE = {
    **ASSIGNMENT_EXAMPLE,
    "agent_id": schemas.AGENT_ID,
    "routing": [
        _FIRST_ROUTING_EXAMPLE,
        {
            **_FIRST_ROUTING_EXAMPLE,
            "at": schemas.LATER,
            "chosen": schemas.AGENT_ID,
            "reason": "reassigned: chosen manually",
        },
    ],
}


@router.post(
    "/assignments/<assignment_id>/reassign",
    access=any_permission(Permission.ASSIGNMENTS_REASSIGN),
    summary="Reassign an assignment",
    description="Moves an `assigned` or `unroutable` assignment to another agent, and resets the "
    "count of failures toward `max_candidates`. You also need the `tenant:events:cancel` "
    "scope.\n\n"
    "The previous event is cancelled in the same transaction. If it is in quarantine, it stays "
    "there and its `superseded_by` is set to the new event. If no agent can take the assignment, "
    "nothing changes and the server returns 422.",
    examples={
        "by policy": {"reason": "The builder is offline this week."},
        "to a specific agent": {
            "agent_id": schemas.AGENT_ID,
            "reason": "This agent already has the build cache.",
        },
    },
    response_examples={"reassigned": REASSIGNED_EXAMPLE},
    problems=(EventFinal, *IDEMPOTENCY_PROBLEMS),
    idempotent=True,
)
def reassign_assignment(
    session: Session, call: ApiRequest, assignment_id: str, body: ReassignRequest
) -> ApiResponse[Assignment]:
    """Route an assignment again, to the named agent or by its policy."""
    raw_id = decode_id(Prefix.ASSIGNMENT, assignment_id)
    agent_id = None
    if body.agent_id is not None:
        agent_id = resolve_agent_id(session, call.principal.tenant_id, body.agent_id)

    def move() -> str:
        return reassign(
            session, call.admin, raw_id, reason=body.reason, agent_id=agent_id, force=body.force
        ).hex()

    run_once(session, call, move)
    return ApiResponse(render_assignment(session, call.principal, raw_id))
