"""Endpoints for assignments, which route a piece of work to the most suitable agent."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from orjson import Fragment
from pydantic import Field, model_validator
from sqlalchemy.orm import Session

from blueprints.api_common import ApiRequest, ApiResponse, BodyLimit, Router, fields, schemas
from blueprints.api_common.auth import PUBLISH_ACCESS, any_of
from blueprints.api_common.idempotency import run_once
from blueprints.api_common.parsing import check_payload_size
from blueprints.api_common.responses import ResponseModel, UtcTimestamp
from blueprints.producers.blueprint import coordination
from blueprints.producers.schemas import CausationId
from restante import errors
from restante.accounts.names import NO_REASON
from restante.coordination import assignments
from restante.coordination.routing import MAX_CANDIDATES, list_decisions
from restante.ids import Prefix, decode_id
from restante.inbox.publishing.recipients import report_addresses_as_given, resolve_addresses
from restante.models.coordination import RoutingPolicy
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction, TenantScope

router = Router(coordination, tag="Assignments")


EndState = Literal["completed", "unroutable", "cancelled", "expired"]
AssignmentState = Literal["assigned", EndState]


class RoutingCandidate(ResponseModel):
    """An agent's state at the time of a routing decision."""

    agent_id: str
    presence: Literal["stream", "poll", "callback", "away", "people"] = Field(
        description="How the agent was connected. `callback` means by webhook, and `away` means "
        "offline."
    )
    pending: int = Field(description="The number of pending events in the agent's inbox.")
    eligible: bool
    why: str | None = Field(description="Why the agent was not eligible, or null.")


class RoutingDecision(ResponseModel):
    """A routing decision: the candidates, the chosen agent and the reason."""

    at: UtcTimestamp
    chosen: str | None = Field(
        description="The ID of the chosen agent, or null if no agent was eligible."
    )
    reason: str
    candidates: list[RoutingCandidate]


class Assignment(ResponseModel):
    """A task, with its current agent, routing history and result."""

    assignment_id: str
    project: str
    state: AssignmentState = Field(
        description="`unroutable` means that no candidate is left to take the assignment, or "
        "that it is beyond the project's `max_hops`."
    )
    agent_id: str | None = Field(description="The ID of the current or most recent agent.")
    event_id: str | None = Field(description="The ID of that agent's `work_assignment` event.")
    policy: Literal["least_loaded", "sticky", "in_order"]
    capability: str | None
    routing: list[RoutingDecision] = Field(description="The routing decisions, oldest first.")
    result: schemas.StoredResult
    reason: str | None = Field(description="Why the assignment ended without being completed.")
    created_by: str = Field(
        description="The ID of the agent or service that created the assignment."
    )
    created_at: UtcTimestamp
    deadline_at: UtcTimestamp | None = Field(
        description="When the assignment expires if no agent has started it."
    )
    ended_at: UtcTimestamp | None


ASSIGNMENT_EXAMPLE: dict[str, Any] = {
    "assignment_id": "asg_0198c5a1f3f37c5184a2b6c8dae1f358",
    "project": "main",
    "state": "assigned",
    "agent_id": schemas.WORKER_ID,
    "event_id": schemas.EVENT_ID,
    "policy": "least_loaded",
    "capability": "build",
    "routing": [
        {
            "at": schemas.CREATED_AT,
            "chosen": schemas.WORKER_ID,
            "reason": "least loaded",
            "candidates": [
                {
                    "agent_id": schemas.WORKER_ID,
                    "presence": "stream",
                    "pending": 0,
                    "eligible": True,
                    "why": None,
                },
                {
                    "agent_id": schemas.AGENT_ID,
                    "presence": "away",
                    "pending": 12,
                    "eligible": False,
                    "why": "is paused",
                },
            ],
        }
    ],
    "result": None,
    "reason": None,
    "created_by": schemas.SERVICE_ID,
    "created_at": schemas.CREATED_AT,
    "deadline_at": None,
    "ended_at": None,
}


def _render_assignment(
    session: Session, principal: Principal, assignment_id: bytes | None
) -> dict[str, Any]:
    """Load and serialize an assignment. Raises NotFound if the principal may not see it."""
    row = assignments.get_assignment(session, principal, assignment_id)
    slugs = {project.id: project.slug for project in principal.projects.values()}
    # `tenant:events:cancel` finds any assignment, but gives no access to its result.
    result = row.result if assignments.may_read(principal, row) else None
    response = Assignment.of(
        row,
        assignment_id=row.public_id,
        project=slugs[row.project_id],
        agent_id=row.agent_public_id,
        event_id=row.event_public_id,
        routing=[],
        result=None if result is None else Fragment(result),
    )
    # The decisions are stored in their serialized form.
    return response.to_dict() | {"routing": list_decisions(session, row.assignment_id)}


READ_ACCESS = any_of(ScopeAction.READ, ScopeAction.PUBLISH, TenantScope.EVENTS_READ)
CANCEL_ACCESS = any_of(ScopeAction.PUBLISH, TenantScope.EVENTS_PUBLISH, TenantScope.EVENTS_CANCEL)
MAX_UNREAD_SECONDS = 14 * 86_400


class CreateAssignmentRequest(fields.RequestModel):
    """The work to assign, and the rules for choosing an agent."""

    project: fields.OptionalProject = None
    capability: Annotated[fields.PrintableText, Field(min_length=1, max_length=128)] | None = Field(
        default=None, description="A capability that the agent must have."
    )
    candidates: Annotated[list[fields.AgentAddress], Field(max_length=MAX_CANDIDATES)] | None = (
        Field(
            default=None,
            description="The names or IDs of the agents to choose from. Defaults to all agents that "
            "qualify.",
        )
    )
    policy: Literal["least_loaded", "sticky", "in_order"] = Field(
        default="least_loaded",
        description="How to choose an agent. `least_loaded` picks the agent with the least work. "
        "`sticky` prefers the agent that last had the same `sticky_key`. `in_order` picks the "
        "first eligible candidate.",
    )
    sticky_key: Annotated[fields.PrintableText, Field(min_length=1, max_length=200)] | None = Field(
        None,
        description="Assignments with the same key go to the same agent if it is eligible. "
        "Required with the `sticky` policy, and not allowed otherwise.",
    )
    payload: fields.Payload = Field(
        description="A JSON object that describes the task. The default size limit is 256 KiB."
    )
    deadline_seconds: fields.PositiveSeconds | None = Field(
        None, description="The assignment expires if no agent starts it within this many seconds."
    )
    unread_timeout_seconds: (
        Annotated[float, Field(gt=0, le=MAX_UNREAD_SECONDS, allow_inf_nan=False), fields.JSON_FLOAT]
        | None
    ) = Field(
        default=None,
        description="The assignment moves to the next candidate if the agent does not claim it "
        "within this many seconds.",
    )
    max_candidates: Annotated[int, Field(ge=1, le=MAX_CANDIDATES), fields.JSON_INT] = Field(
        default=2,
        description="The assignment becomes `unroutable` after this many agents have failed it.",
    )
    causation_id: CausationId = None
    report: Annotated[list[EndState], Field(max_length=4)] | None = Field(
        default=None,
        description="The states for which you want a `delivery_report` event in your own inbox. "
        "It has the `assignment_id`, the state as `status`, and the `result` if there is one. "
        "Services get no reports, and neither does an assignment that is created as `unroutable`.",
    )

    @model_validator(mode="after")
    def _check_sticky_key(self) -> CreateAssignmentRequest:
        if (self.policy == "sticky") != (self.sticky_key is not None):
            raise errors.ValidationFailed.at(
                "/sticky_key", 'is required when policy is "sticky", and not allowed otherwise'
            )
        return self


class CancelAssignmentRequest(fields.RequestModel):
    """A request to cancel an assignment."""

    reason: fields.Reason = Field(NO_REASON, description="The reason for the cancellation.")


@router.post(
    "/assignments",
    access=PUBLISH_ACCESS,
    summary="Create an assignment",
    description="Chooses an agent and sends it a `work_assignment` event. The assignment is "
    "completed when the agent acknowledges the event.\n\n"
    "If the event moves to quarantine or is not claimed within `unread_timeout_seconds`, the "
    "server tries the next candidate. If no candidate is left, the assignment becomes "
    "`unroutable`.",
    examples={
        "capability": {"capability": "build", "payload": {"ref": "main"}},
        "in order": {
            "project": "main",
            "candidates": [schemas.WORKER_ID, schemas.AGENT_ID],
            "policy": "in_order",
            "payload": {"ref": "main"},
            "unread_timeout_seconds": 300,
        },
    },
    response_examples={"created": ASSIGNMENT_EXAMPLE},
    status=201,
    problems=(errors.RecipientRefused, errors.InboxFull, errors.PayloadTooLarge),
    idempotent=True,
    body_limit=BodyLimit.PAYLOAD,
)
def create_assignment(
    session: Session, call: ApiRequest, body: CreateAssignmentRequest
) -> ApiResponse[Assignment]:
    """Create an assignment and route it to an agent."""
    check_payload_size(body.payload.text, "/payload")
    addresses = body.candidates
    agent_ids = resolve_addresses(session, call.principal.tenant_id, addresses or ())
    candidates = None if addresses is None else tuple(agent_ids[text] for text in addresses)
    work = assignments.AssignmentRequest(
        project=call.principal.resolve_project(body.project),
        payload=body.payload.text,
        candidates=candidates,
        policy=RoutingPolicy(body.policy),
        report=frozenset(body.report or ()),
        **body.model_dump(exclude={"project", "payload", "candidates", "policy", "report"}),
    )

    def create() -> str:
        with report_addresses_as_given(agent_ids):
            return assignments.assign(session, call.principal, work).hex()

    raw_id = bytes.fromhex(run_once(session, call, create, ignored_field="causation_id"))
    return ApiResponse(_render_assignment(session, call.principal, raw_id), 201)


@router.get(
    "/assignments/<assignment_id>",
    access=READ_ACCESS,
    summary="Get an assignment",
    description="Returns an assignment with its routing history and result. You must be its "
    "creator or its current agent, or have the `tenant:events:read` scope.\n\n"
    "With `wait_seconds`, the server responds as soon as the state is no longer `assigned`. "
    "Otherwise it returns the assignment when the time is up, or when it shuts down.",
    awaited_id=lambda call: decode_id(Prefix.ASSIGNMENT, call.path["assignment_id"]),
    response_examples={"basic": ASSIGNMENT_EXAMPLE},
)
def get_assignment(
    session: Session, call: ApiRequest, assignment_id: str, query: fields.OutcomeQuery
) -> ApiResponse[Assignment]:
    """Return an assignment, or keep waiting while it is assigned."""
    raw_id = decode_id(Prefix.ASSIGNMENT, assignment_id)
    if call.may_wait and (waiting := assignments.watch_assignment(session, call.principal, raw_id)):
        return ApiResponse.no_outcome(waiting.recheck_seconds)
    return ApiResponse(_render_assignment(session, call.principal, raw_id))


@router.post(
    "/assignments/<assignment_id>/cancel",
    access=CANCEL_ACCESS,
    summary="Cancel an assignment",
    description="Cancels an assignment. You must be its creator or have the "
    "`tenant:events:cancel` scope. If its event is claimed, the server asks the agent to stop "
    "and returns 202. The assignment is then cancelled unless the agent acknowledges the event.",
    examples={"basic": {"reason": "The task was done manually."}},
    response_examples={
        "cancelled": {**ASSIGNMENT_EXAMPLE, "state": "cancelled", "ended_at": schemas.LATER},
        "requested": ASSIGNMENT_EXAMPLE,
    },
    other_statuses={202: ("The event is claimed, so the agent was asked to stop.", "requested")},
    problems=(errors.EventFinal,),
)
def cancel_assignment(
    session: Session, call: ApiRequest, assignment_id: str, body: CancelAssignmentRequest
) -> ApiResponse[Assignment]:
    """Cancel an assignment, or request its cancellation if its event is claimed."""
    raw_id = decode_id(Prefix.ASSIGNMENT, assignment_id)
    cancelled = assignments.cancel(session, call.principal, raw_id, body.reason)
    content = _render_assignment(session, call.principal, raw_id)
    return ApiResponse(content, 200 if cancelled else 202)
