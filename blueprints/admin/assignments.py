"""The endpoint that reassigns an assignment to another agent."""

from __future__ import annotations

from typing import Any

from pydantic import Field

from blueprints.admin.blueprint import admin, any_permission, current_admin
from blueprints.api import schemas
from blueprints.api.call import Affects, ApiRequest, ApiResponse
from blueprints.api.endpoint import Endpoint, idempotent
from blueprints.api.fields import IdText, Reason, RequestModel
from blueprints.producers.assignments import ASSIGNMENT_EXAMPLE, Assignment, render_assignment
from restante.coordination.reassign import reassign
from restante.errors import EventFinal, IdempotencyInFlight, IdempotencyKeyReused
from restante.permissions.roles import Permission
from restante.storage.ids import Prefix, decode_id
from restante.storage.transaction import Session

UNKNOWN_AGENT_ID = bytes(16)
"""An ID that matches no agent. It replaces a malformed ID, which then fails like an unknown one."""


class ReassignRequest(RequestModel):
    """The agent that is to get the assignment, and the reason."""

    agent_id: IdText | None = Field(
        None,
        description="Who gets it: any agent that may claim in the project, is active and has room. Left "
        "out: its policy chooses of those that have not had it.",
    )
    reason: Reason
    force: bool = Field(
        False,
        description="Also while it is claimed: the holder is asked to stop, and may have finished before "
        "he learns of it. What he acks then is no concern of the assignment.",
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
            "reason": "reassigned: chosen by hand",
        },
    ],
}


@Endpoint(
    method="POST",
    access=any_permission(Permission.ASSIGNMENTS_REASSIGN),
    tag="Assignments",
    summary="Reassign an assignment",
    description="One that is `assigned` or `unroutable` is routed anew, and may fail with `max_candidates` "
    "again. The event it had is cancelled in the same transaction; one in quarantine stays there, "
    "`superseded_by` the new one. Where nobody gets it, nothing changes: 422. Needs "
    "`tenant:events:cancel` as well.",
    body=ReassignRequest,
    examples={
        "by its policy": {"reason": "The builder is gone for the week."},
        "by hand": {"agent_id": schemas.AGENT_ID, "reason": "He asked for it."},
    },
    response=Assignment,
    response_examples={"reassigned": REASSIGNED_EXAMPLE},
    problems=(EventFinal, IdempotencyKeyReused, IdempotencyInFlight),
    idempotent=True,
).route(admin, "/assignments/<assignment_id>/reassign", changes=Affects.ASSIGNMENTS)
def reassign_assignment(session: Session, call: ApiRequest) -> ApiResponse:
    """Route an assignment again, to the named agent or by its policy."""
    body: ReassignRequest = call.body
    assignment_id = decode_id(Prefix.ASSIGNMENT, call.path["assignment_id"])
    public_id = body.agent_id
    agent_id = None if public_id is None else decode_id(Prefix.AGENT, public_id) or UNKNOWN_AGENT_ID
    return idempotent(
        session,
        call,
        lambda: reassign(
            session,
            current_admin(call),
            assignment_id,
            reason=body.reason,
            agent_id=agent_id,
            force=body.force,
        ).hex(),
        render=lambda _: render_assignment(session, call.principal, assignment_id),
        status=200,
    )
