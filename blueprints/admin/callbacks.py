"""Endpoints to review a tenant's callbacks, and to approve, reject, suspend or resume them.

The approve and resume views take no session. They may use the network, which must not happen inside
a transaction.
"""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import Field
from sqlalchemy.orm import Session

from blueprints.admin.blueprint import admin, any_permission
from blueprints.api_common import ApiRequest, Router
from blueprints.api_common.callback_schemas import (
    ADMIN_CALLBACK_EXAMPLE,
    CallbackAttemptList,
    ListedStatus,
    TenantCallback,
    attempts_endpoint,
)
from blueprints.api_common.endpoint import Endpoint
from blueprints.api_common.fields import ListQuery, ReasonText, RequestModel
from blueprints.api_common.responses import NextPageToken, PageItems, ResponseModel
from restante.callbacks import callbacks
from restante.callbacks.monitoring.attempts import list_attempts
from restante.callbacks.registration.approval import (
    MAX_REASON_LENGTH,
    ApprovalTerms,
    apply_decision,
)
from restante.errors import CallbackConflict, CallbackRefused, ChallengeFailed
from restante.models.callbacks import CallbackMode, CallbackStatus
from restante.permissions.roles import Permission
from restante_server.extensions import app_state

router = Router(admin, tag="Callback administration")


class CallbackDecisionRequest(RequestModel):
    """The reason for changing a callback's status."""

    reason: Annotated[ReasonText, Field(min_length=1, max_length=MAX_REASON_LENGTH)] = Field(
        description="The reason. It is recorded in the audit log, and the agent can read it."
    )


class ExpectedCallback(RequestModel):
    """The fields of a callback that an approval covers, as the caller has read them."""

    url: str = Field(description="The whole URL.")
    mode: Literal["notify", "deliver"] = Field(description="What the URL receives.")
    projects: list[str] | None = Field(description="The projects, or null for all granted ones.")


class CallbackApprovalRequest(CallbackDecisionRequest):
    """The reason for activating a callback, and the state that the caller has reviewed."""

    expected: ExpectedCallback = Field(
        description="The `url`, `mode` and `projects` that you reviewed. If the agent has changed "
        "one of them since, the request fails with 409."
    )


class CallbacksQuery(ListQuery):
    """The query parameters that select a page of callbacks."""

    status: ListedStatus | None = Field(
        default=None, description="Filter by status. Deleted callbacks are never listed."
    )


class TenantCallbackList(ResponseModel):
    """A page of callbacks, oldest first."""

    callbacks: PageItems[TenantCallback]
    next_page_token: NextPageToken


@router.get(
    "/callbacks",
    access=any_permission(Permission.CALLBACKS_READ),
    summary="List the tenant's callbacks",
    description="Returns the callbacks of all agents, with their challenge results. The results "
    "include the class of IP address, but never the address itself.",
    response_examples={"basic": {"callbacks": [ADMIN_CALLBACK_EXAMPLE], "next_page_token": None}},
)
def list_tenant_callbacks(
    session: Session, call: ApiRequest, query: CallbacksQuery
) -> TenantCallbackList:
    """Return a page of the callbacks of all agents in the tenant."""
    status = None if query.status is None else CallbackStatus(query.status)
    page = callbacks.list_for_review(session, call.admin, status=status, **query.paging)
    return TenantCallbackList.of(page)


@router.get(
    "/callbacks/<callback_id>",
    access=any_permission(Permission.CALLBACKS_READ),
    summary="Get any agent's callback",
    description="Returns a callback with its delivery status and challenge result.",
    response_examples={"basic": ADMIN_CALLBACK_EXAMPLE},
)
def get_tenant_callback(session: Session, call: ApiRequest, callback_id: str) -> TenantCallback:
    """Return one callback with the result of its challenge."""
    return TenantCallback.of(callbacks.read_callback(session, call.admin, callback_id))


@attempts_endpoint(
    router, any_permission(Permission.CALLBACKS_READ), "List delivery attempts of any callback"
)
def list_tenant_callback_attempts(
    session: Session, call: ApiRequest, callback_id: str, query: ListQuery
) -> CallbackAttemptList:
    """Return a page of a callback's delivery attempts."""
    page = list_attempts(session, call.admin, callback_id, **query.paging)
    return CallbackAttemptList.of(page)


def _activate(
    call: ApiRequest,
    callback_id: str,
    step: callbacks.CallbackTransition,
    body: CallbackApprovalRequest,
) -> TenantCallback:
    expected = body.expected
    projects = None if expected.projects is None else frozenset(expected.projects)
    terms = ApprovalTerms(expected.url, CallbackMode(expected.mode), projects)
    callback = app_state().challenger.activate(
        call.admin, callback_id, step, reason=body.reason, expected=terms
    )
    return TenantCallback.of(callback)


def _decision_endpoint(
    rule: str,
    summary: str,
    description: str,
    *problems: type[CallbackRefused | ChallengeFailed],
    status: str,
) -> Endpoint:
    example: dict[str, Any] = {"reason": "Agreed with the owner of hooks.example.com."}
    if status == "active":
        example["expected"] = {
            name: ADMIN_CALLBACK_EXAMPLE[name] for name in ExpectedCallback.model_fields
        }
    return router.post(
        rule,
        access=any_permission(Permission.CALLBACKS_WRITE),
        summary=summary,
        description=f"{description} You can safely retry this request.",
        examples={"basic": example},
        response_examples={"updated": {**ADMIN_CALLBACK_EXAMPLE, "status": status}},
        problems=(*problems, CallbackConflict),
    )


@_decision_endpoint(
    "/callbacks/<callback_id>/approve",
    "Approve a callback",
    "Activates a callback that has passed its challenge. The server first checks the URL and all "
    "of its IP addresses again. An agent can have only one active `deliver` callback per project.",
    CallbackRefused,
    ChallengeFailed,
    status="active",
)
def approve_callback(
    call: ApiRequest, callback_id: str, body: CallbackApprovalRequest
) -> TenantCallback:
    """Activate a callback that has passed its challenge."""
    return _activate(call, callback_id, callbacks.CallbackTransition.APPROVE, body)


@_decision_endpoint(
    "/callbacks/<callback_id>/resume",
    "Resume a callback",
    "Reactivates a suspended callback. The server first checks its URL and sends a new challenge. "
    "If the challenge fails, the callback becomes active, but gets no deliveries until it passes one.",
    CallbackRefused,
    ChallengeFailed,
    status="active",
)
def resume_callback(
    call: ApiRequest, callback_id: str, body: CallbackApprovalRequest
) -> TenantCallback:
    """Reactivate a suspended callback."""
    return _activate(call, callback_id, callbacks.CallbackTransition.RESUME, body)


@_decision_endpoint(
    "/callbacks/<callback_id>/reject",
    "Reject a callback",
    "Rejects a callback, so that it receives no deliveries. The agent can delete the callback, or "
    "update it to request approval again.",
    status="rejected",
)
def reject_callback(
    session: Session, call: ApiRequest, callback_id: str, body: CallbackDecisionRequest
) -> TenantCallback:
    """Reject a callback, so that it receives nothing."""
    step = callbacks.CallbackTransition.REJECT
    callback = apply_decision(session, call.admin, callback_id, step, reason=body.reason)
    return TenantCallback.of(callback)


@_decision_endpoint(
    "/callbacks/<callback_id>/suspend",
    "Suspend a callback",
    "Stops new deliveries until the callback is resumed. Events stay in the inbox, where the "
    "agent can claim them.",
    status="suspended",
)
def suspend_callback(
    session: Session, call: ApiRequest, callback_id: str, body: CallbackDecisionRequest
) -> TenantCallback:
    """Stop deliveries to a callback until it is resumed."""
    step = callbacks.CallbackTransition.SUSPEND
    callback = apply_decision(session, call.admin, callback_id, step, reason=body.reason)
    return TenantCallback.of(callback)
