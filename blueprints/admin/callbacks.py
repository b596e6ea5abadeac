"""Endpoints to review a tenant's callbacks (webhooks), and to approve, reject, suspend or resume them.

The approve and resume views take no session. They may use the network, which must not happen inside
a transaction.
"""

from __future__ import annotations

from typing import Annotated, Any

from pydantic import Field

from blueprints.admin.blueprint import admin, any_permission, current_admin
from blueprints.api.call import Affects, ApiRequest, ApiResponse
from blueprints.api.callback_schemas import (
    ADMIN_CALLBACK_EXAMPLE,
    CallbackStatus,
    TenantWebhook,
    attempts_endpoint,
    serialize_admin_callback,
    serialize_attempts,
)
from blueprints.api.endpoint import Endpoint
from blueprints.api.fields import ListQuery, NextPageToken, ReasonText, RequestModel, ResponseModel
from restante.errors import CallbackConflict, CallbackRefused, ChallengeFailed, PageTokenInvalid
from restante.permissions.roles import Permission
from restante.storage.transaction import Session
from restante.webhooks.approval import MAX_REASON_LENGTH, apply_decision
from restante.webhooks.attempts import list_attempts
from restante.webhooks.callbacks import (
    CallbackTransition,
    Status,
    list_all_callbacks,
    read_callback,
)
from restante_server.extensions import app_state

TAG = "Webhook administration"


class WebhookDecisionRequest(RequestModel):
    """The reason for changing a webhook's status."""

    reason: Annotated[ReasonText, Field(min_length=1, max_length=MAX_REASON_LENGTH)] = Field(
        description="The reason. It is recorded in the audit log, and the agent can read it."
    )


class CallbacksQuery(ListQuery):
    """The query parameters that select a page of callbacks."""

    status: CallbackStatus | None = Field(
        default=None, description="Filter by status. Deleted webhooks are never listed."
    )


class TenantWebhookList(ResponseModel):
    """A page of webhooks, oldest first."""

    callbacks: list[TenantWebhook]
    next_page_token: NextPageToken


@Endpoint(
    method="GET",
    access=any_permission(Permission.CALLBACKS_READ),
    tag=TAG,
    summary="List the tenant's webhooks",
    description="Returns the webhooks of all agents, with their challenge results. The results "
    "include the class of IP address, but never the address itself.",
    query=CallbacksQuery,
    response=TenantWebhookList,
    response_examples={"basic": {"callbacks": [ADMIN_CALLBACK_EXAMPLE], "next_page_token": None}},
    problems=(PageTokenInvalid,),
).route(admin, "/callbacks")
def list_tenant_webhooks(session: Session, call: ApiRequest) -> ApiResponse:
    """Return a page of the callbacks of all agents in the tenant."""
    query: CallbacksQuery = call.query
    page = list_all_callbacks(
        session,
        current_admin(call),
        limit=query.limit,
        token=query.page_token,
        status=None if query.status is None else Status(query.status),
    )
    callbacks = list(map(serialize_admin_callback, page.items))
    return ApiResponse({"callbacks": callbacks, "next_page_token": page.next_token})


@Endpoint(
    method="GET",
    access=any_permission(Permission.CALLBACKS_READ),
    tag=TAG,
    summary="Get any agent's webhook",
    description="Returns a webhook with its delivery status and challenge result.",
    response=TenantWebhook,
    response_examples={"basic": ADMIN_CALLBACK_EXAMPLE},
).route(admin, "/callbacks/<callback_id>")
def get_tenant_webhook(session: Session, call: ApiRequest) -> ApiResponse:
    """Return one callback with the result of its challenge."""
    return ApiResponse(
        serialize_admin_callback(
            read_callback(session, current_admin(call), call.path["callback_id"])
        )
    )


@attempts_endpoint(
    any_permission(Permission.CALLBACKS_READ), TAG, "List delivery attempts of any webhook"
).route(admin, "/callbacks/<callback_id>/attempts")
def list_tenant_webhook_attempts(session: Session, call: ApiRequest) -> ApiResponse:
    """Return a page of a callback's delivery attempts."""
    query: ListQuery = call.query
    caller, callback_id = current_admin(call), call.path["callback_id"]
    page = list_attempts(session, caller, callback_id, limit=query.limit, token=query.page_token)
    return ApiResponse(serialize_attempts(page))


def _decision_endpoint(
    summary: str,
    description: str,
    *problems: type[CallbackRefused | ChallengeFailed],
    **example_fields: Any,
) -> Endpoint:
    return Endpoint(
        method="POST",
        access=any_permission(Permission.CALLBACKS_WRITE),
        tag=TAG,
        summary=summary,
        description=f"{description} You can safely retry this request.",
        body=WebhookDecisionRequest,
        examples={"basic": {"reason": "Agreed with the owner of hooks.example.com."}},
        response=TenantWebhook,
        response_examples={"updated": {**ADMIN_CALLBACK_EXAMPLE, **example_fields}},
        problems=(*problems, CallbackConflict),
    )


@_decision_endpoint(
    "Approve a webhook",
    "Activates a webhook that has passed its challenge. The server first checks the URL and all "
    "of its IP addresses again. An agent can have only one active `deliver` webhook per project.",
    CallbackRefused,
    ChallengeFailed,
    status="active",
).route_without_transaction(admin, "/callbacks/<callback_id>/approve", changes=Affects.CALLBACKS)
def approve_webhook(call: ApiRequest) -> ApiResponse:
    """Activate a callback that has passed its challenge."""
    return _activate(call, CallbackTransition.APPROVE)


@_decision_endpoint(
    "Resume a webhook",
    "Reactivates a suspended webhook, starting with one delivery at a time. The server first "
    "sends a new challenge, unless the webhook passed one in the last hour. That challenge "
    "counts toward the limit of 10 per host per hour.",
    CallbackRefused,
    ChallengeFailed,
    status="active",
).route_without_transaction(admin, "/callbacks/<callback_id>/resume", changes=Affects.CALLBACKS)
def resume_webhook(call: ApiRequest) -> ApiResponse:
    """Reactivate a suspended callback."""
    return _activate(call, CallbackTransition.RESUME)


@_decision_endpoint(
    "Reject a webhook",
    "Rejects a webhook, so that it receives no deliveries. The agent can delete the webhook, or "
    "update it to request approval again.",
    status="rejected",
).route(admin, "/callbacks/<callback_id>/reject", changes=Affects.CALLBACKS)
def reject_webhook(session: Session, call: ApiRequest) -> ApiResponse:
    """Reject a callback, so that it receives nothing."""
    return _apply_decision(session, call, CallbackTransition.REJECT)


@_decision_endpoint(
    "Suspend a webhook",
    "Stops new deliveries until the webhook is resumed. Events stay in the inbox, where the "
    "agent can claim them.",
    status="suspended",
).route(admin, "/callbacks/<callback_id>/suspend", changes=Affects.CALLBACKS)
def suspend_webhook(session: Session, call: ApiRequest) -> ApiResponse:
    """Stop deliveries to a callback until it is resumed."""
    return _apply_decision(session, call, CallbackTransition.SUSPEND)


def _apply_decision(session: Session, call: ApiRequest, step: CallbackTransition) -> ApiResponse:
    body: WebhookDecisionRequest = call.body
    callback = apply_decision(
        session, current_admin(call), call.path["callback_id"], step, reason=body.reason
    )
    return ApiResponse(serialize_admin_callback(callback))


def _activate(call: ApiRequest, step: CallbackTransition) -> ApiResponse:
    body: WebhookDecisionRequest = call.body
    callback = app_state().challenger.activate(
        current_admin(call), call.path["callback_id"], step, reason=body.reason
    )
    return ApiResponse(serialize_admin_callback(callback))
