"""The endpoint that reads a tenant's audit log."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import AfterValidator, Field, WithJsonSchema
from pydantic_core import PydanticCustomError
from sqlalchemy.orm import Session

from blueprints.admin.blueprint import admin, any_permission
from blueprints.api_common import ApiRequest, Router, schemas
from blueprints.api_common.fields import ListQuery, Timestamp
from blueprints.api_common.responses import NextPageToken, PageItems, ResponseModel, UtcTimestamp
from restante.accounts.names import find_agent_id_by_name
from restante.audit.entries import Action
from restante.audit.listing import list_entries
from restante.ids import Prefix, encode_id
from restante.models import audit
from restante.permissions.roles import Permission

router = Router(admin, tag="Audit log")


_ACTIONS = [action.value for action in Action]


def _validate_action(text: str) -> str:
    if text not in _ACTIONS:
        raise PydanticCustomError("action", "must be an audit log action, such as agent.create")
    return text


_ActionName = Annotated[
    str, AfterValidator(_validate_action), WithJsonSchema({"type": "string", "enum": _ACTIONS})
]


class AuditQuery(ListQuery):
    """The query parameters that select a page of audit entries."""

    action: _ActionName | None = Field(default=None, description="Filter by action.")
    actor: Annotated[str, Field(min_length=1, max_length=190)] | None = Field(
        default=None, description="Filter by the ID of the actor, or by an agent's name."
    )
    target: Annotated[str, Field(min_length=1, max_length=190)] | None = Field(
        default=None,
        description="Filter by the ID of the affected resource, or by an agent's name.",
    )
    since: Timestamp | None = Field(
        default=None, description="Return entries from this time or later (RFC 3339)."
    )
    until: Timestamp | None = Field(
        default=None, description="Return entries from before this time (RFC 3339)."
    )


class AuditActor(ResponseModel):
    """The person or program that performed an action."""

    kind: Literal["agent", "service", "member", "client", "command", "server", "application"] = (
        Field(
            description="The kind of actor. `client` is a caller whose identity was not verified."
        )
    )
    id: str | None


class AuditEntry(ResponseModel):
    """An action that succeeded, was denied or failed."""

    entry_id: str
    at: UtcTimestamp
    actor: AuditActor
    action: str = Field(description="The action, such as `agent.create`.")
    target: str | None = Field(description="The ID of the affected resource.")
    outcome: Literal["done", "refused", "failed"]
    reason: str | None = Field(description="The reason for the action, or further details.")
    address: str | None = Field(description="The caller's IP address.")
    request_id: str | None = Field(description="The request's `X-Request-Id`.")


class AuditEntryList(ResponseModel):
    """A page of audit log entries, newest first."""

    entries: PageItems[AuditEntry]
    next_page_token: NextPageToken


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


@router.get(
    "/audit",
    access=any_permission(Permission.AUDIT_READ),
    summary="List audit log entries",
    description="Returns the tenant's audit log, newest first. Entries never change, and new "
    "entries do not affect paging.",
    response_examples={"basic": {"entries": [_ENTRY_EXAMPLE], "next_page_token": None}},
)
def list_audit_entries(session: Session, call: ApiRequest, query: AuditQuery) -> AuditEntryList:
    """Return a page of the audit log, newest first."""
    caller = call.admin
    caller.require(Permission.AUDIT_READ)
    page = list_entries(
        session,
        caller.tenant_id,
        action=query.action,
        actor=_resolve_agent_name(session, caller.tenant_id, query.actor),
        target=_resolve_agent_name(session, caller.tenant_id, query.target),
        since=query.since,
        until=query.until,
        **query.paging,
    )
    return AuditEntryList.of(page.map(_describe_entry))


def _resolve_agent_name(session: Session, tenant_id: bytes, text: str | None) -> str | None:
    """Return the public id of the agent with this name, or else the text unchanged."""
    agent_id = None if text is None else find_agent_id_by_name(session, tenant_id, text)
    return text if agent_id is None else encode_id(Prefix.AGENT, agent_id)


def _describe_entry(entry: audit.AuditEntry) -> AuditEntry:
    actor = {"kind": entry.current_actor_kind, "id": entry.actor_id}
    return AuditEntry.of(entry, entry_id=entry.public_id, actor=actor)
