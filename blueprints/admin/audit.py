"""The endpoint that reads a tenant's audit log."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import AfterValidator, Field, WithJsonSchema
from pydantic_core import PydanticCustomError

from blueprints.admin.blueprint import admin, any_permission, current_admin
from blueprints.api import schemas
from blueprints.api.call import ApiRequest, ApiResponse
from blueprints.api.endpoint import Endpoint
from blueprints.api.fields import ListQuery, ResponseModel, Timestamp
from blueprints.api.schemas import TimestampText
from restante.audit.entries import Action
from restante.audit.listing import StoredEntry, list_entries
from restante.errors import PageTokenInvalid
from restante.inbox.envelope import format_timestamp
from restante.permissions.roles import Permission
from restante.storage.transaction import Session

_ACTIONS = [action.value for action in Action]


def _validate_action(text: str) -> str:
    if text not in _ACTIONS:
        raise PydanticCustomError(
            "action", "must be an action, as entries name it; for instance agent.create"
        )
    return text


class AuditQuery(ListQuery):
    """The query parameters that select a page of audit entries."""

    action: (
        Annotated[
            str,
            AfterValidator(_validate_action),
            WithJsonSchema({"type": "string", "enum": _ACTIONS}),
        ]
        | None
    ) = Field(default=None, description="What was done.")
    actor: Annotated[str, Field(min_length=1, max_length=190)] | None = Field(
        default=None, description="Who did it: an id, as entries have it."
    )
    target: Annotated[str, Field(min_length=1, max_length=190)] | None = Field(
        default=None, description="What it was done to: an id, as entries have it."
    )
    since: Timestamp | None = None
    until: Timestamp | None = None


class AuditActor(ResponseModel):
    """The actor of an entry. The kind `client` is a caller whose claimed identity was not verified."""

    kind: Literal["agent", "service", "operator", "client", "command", "server", "application"]
    id: str | None


class AuditEntry(ResponseModel):
    """An action that succeeded, was denied or failed."""

    entry_id: str
    at: TimestampText
    actor: AuditActor
    action: str
    target: str | None
    outcome: Literal["done", "refused", "failed"]
    reason: str | None
    address: str | None
    request_id: str | None


class AuditEntryList(ResponseModel):
    """A page of entries, newest first."""

    entries: list[AuditEntry]
    next_page_token: str | None


_ENTRY_EXAMPLE: dict[str, Any] = {
    "entry_id": "aud_0198c5a1f3f07d1aa7b9cbddef03f56a",
    "at": schemas.CREATED_AT,
    "actor": {"kind": "service", "id": schemas.SERVICE_ID},
    "action": "project.create",
    "target": "prj_0198c5a1f3dc7a19a1b3c5d7e9f01235",
    "outcome": "done",
    "reason": "main",
    "address": "192.0.2.7",
    "request_id": "5b0f4f0a8d2e4f8d9a3f0c6b7e1d2c3a",
}


@Endpoint(
    method="GET",
    access=any_permission(Permission.AUDIT_READ),
    tag="Administration",
    summary="Read the audit",
    description="Who did what to what, why, from where and by which request; the newest first. Entries are "
    "never changed, so that a page token goes on where its page ended, whatever is added meanwhile. "
    "`since` takes that instant in, `until` does not.",
    query=AuditQuery,
    response=AuditEntryList,
    response_examples={"one": {"entries": [_ENTRY_EXAMPLE], "next_page_token": None}},
    problems=(PageTokenInvalid,),
).route(admin, "/audit")
def list_audit_entries(session: Session, call: ApiRequest) -> ApiResponse:
    """Return a page of the audit log, newest first."""
    query: AuditQuery = call.query
    caller = current_admin(call)
    caller.require(Permission.AUDIT_READ)
    page = list_entries(
        session,
        caller.tenant_id,
        limit=query.limit,
        token=query.page_token,
        action=None if query.action is None else Action(query.action),
        actor=query.actor,
        target=query.target,
        since=query.since,
        until=query.until,
    )
    entries = [_serialize_entry(entry) for entry in page.entries]
    return ApiResponse({"entries": entries, "next_page_token": page.next_page_token})


def _serialize_entry(entry: StoredEntry) -> dict[str, Any]:
    return {
        "entry_id": entry.entry_id,
        "at": format_timestamp(entry.at),
        "actor": {"kind": entry.actor_kind, "id": entry.actor_id},
        "action": entry.action,
        "target": entry.target,
        "outcome": entry.outcome,
        "reason": entry.reason,
        "address": entry.address,
        "request_id": entry.request_id,
    }
