"""Endpoints to manage sources, which receive webhooks from providers such as GitHub."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import Field

from blueprints.admin.blueprint import admin, any_permission, current_admin
from blueprints.api import schemas
from blueprints.api.auth import any_of
from blueprints.api.call import Affects, ApiRequest, ApiResponse
from blueprints.api.endpoint import Endpoint, idempotent
from blueprints.api.fields import (
    AgentAddress,
    ListQuery,
    NextPageToken,
    RequestModel,
    ResponseModel,
    Slug,
)
from blueprints.api.schemas import TimestampText
from restante.accounts.names import MAX_NAME_LENGTH
from restante.errors import (
    IdempotencyInFlight,
    IdempotencyKeyReused,
    PageTokenInvalid,
    RecipientRefused,
)
from restante.permissions.roles import Permission
from restante.permissions.scopes import TenantScope
from restante.sources import manage
from restante.sources.counts import Outcome
from restante.sources.schemes import Scheme
from restante.sources.secrets import MAX_SECRET_LENGTH
from restante.storage.clock import format_timestamp
from restante.storage.transaction import Session
from restante_server.extensions import app_state

TAG = "Sources"
_SchemeName = Literal["github", "stripe", "slack", "standard_webhooks"]
_Name = Annotated[
    str,
    Field(
        min_length=1,
        max_length=MAX_NAME_LENGTH,
        description="A name that is unique in the tenant. Events show it as `producer.name`.",
    ),
]
_Project = Annotated[Slug, Field(description="The slug of the project to publish in.")]
_Recipients = Annotated[
    list[AgentAddress],
    Field(
        min_length=1,
        max_length=manage.MAX_RECIPIENTS,
        description="The names or IDs of the agents that each get every event.",
    ),
]
_Secret = Annotated[
    str,
    Field(
        min_length=1,
        max_length=MAX_SECRET_LENGTH,
        description="The secret with which the provider signs. The server never returns it.",
    ),
]
_Types = Annotated[
    list[str] | None,
    Field(
        description="The event types to publish, such as `github.push`, or null for every type. "
        "The scheme's prefix is optional, and a final `*` matches any ending."
    ),
]
_Pointer = Annotated[
    str | None,
    Field(
        description="A JSON Pointer (RFC 6901) into the body. A string or number there becomes "
        "the event's ordering key."
    ),
]


class CreateSourceRequest(RequestModel):
    """A source to create."""

    name: _Name
    project: _Project
    recipients: _Recipients
    scheme: _SchemeName = Field(description="How the provider signs. It cannot be changed later.")
    secret: _Secret
    types: _Types = None
    ordering_key_pointer: _Pointer = None


class UpdateSourceRequest(RequestModel):
    """Changes to a source. Omitted fields are unchanged."""

    name: _Name = ""
    project: _Project = ""
    recipients: _Recipients = Field(default_factory=list)
    secret: _Secret = ""
    revoke_old_secrets: bool = Field(
        default=False,
        description="Reject replaced secrets from now on, instead of after 24 hours.",
    )
    types: _Types = None
    ordering_key_pointer: _Pointer = None


class DeliveryCount(ResponseModel):
    """The deliveries that had one outcome."""

    count: int
    last_at: TimestampText | None
    last_detail: str | None = Field(
        description="The event type of the last delivery, or the error with which it was refused."
    )


class DeliveryCounts(ResponseModel):
    """A source's deliveries since its creation, by outcome."""

    accepted: DeliveryCount = Field(description="Published as events.")
    duplicate: DeliveryCount = Field(description="Redeliveries and replays.")
    ignored: DeliveryCount = Field(description="Types outside `types`, and URL verifications.")
    bad_signature: DeliveryCount = Field(description="Refused for the signature or its timestamp.")
    too_large: DeliveryCount = Field(description="Refused for exceeding the payload limit.")
    malformed: DeliveryCount = Field(description="Refused for having no JSON object or no type.")
    no_recipient: DeliveryCount = Field(description="Refused because no recipient has the project.")
    inbox_full: DeliveryCount = Field(description="Refused because an inbox was full.")
    over_quota: DeliveryCount = Field(description="Refused because of a quota of the tenant.")


class Source(ResponseModel):
    """A URL at which a provider delivers webhooks."""

    source_id: str
    url: str = Field(description="The URL to give to the provider.")
    name: str
    project: str
    recipients: list[str] = Field(description="The IDs of the agents that get the events.")
    scheme: _SchemeName
    types: _Types
    ordering_key_pointer: _Pointer
    old_secret_expires_at: TimestampText | None = Field(
        description="When the last replaced secret expires. Null if only the current one is valid."
    )
    deliveries: DeliveryCounts
    created_at: TimestampText
    updated_at: TimestampText


class SourceList(ResponseModel):
    """A page of sources, sorted by name."""

    sources: list[Source]
    next_page_token: NextPageToken


class DeletedSource(ResponseModel):
    """The source that was deleted."""

    source_id: str
    status: Literal["deleted"]


_SETTINGS_EXAMPLE: dict[str, Any] = {
    "name": "github",
    "project": "main",
    "recipients": [schemas.AGENT_ID],
    "scheme": "github",
    "types": ["github.push", "github.pull_request"],
    "ordering_key_pointer": "/repository/id",
}
_SOURCE_EXAMPLE: dict[str, Any] = {
    "source_id": schemas.SOURCE_ID,
    "url": f"https://inbox.example/in/{schemas.SOURCE_ID}",
    **_SETTINGS_EXAMPLE,
    "old_secret_expires_at": None,
    "deliveries": {o.value: {"count": 0, "last_at": None, "last_detail": None} for o in Outcome},
    "created_at": schemas.LATER,
    "updated_at": schemas.LATER,
}


@Endpoint(
    method="POST",
    access=any_permission(Permission.SOURCES_WRITE),
    tag=TAG,
    summary="Create a source",
    description="Creates a source and returns the `url` to give to the provider. The token also "
    "needs `tenant:events:publish`. Each recipient needs a grant in the project. A name that is "
    "already taken returns 422.",
    body=CreateSourceRequest,
    examples={"github": {**_SETTINGS_EXAMPLE, "secret": "replace-with-a-long-random-secret"}},
    response=Source,
    response_examples={"created": _SOURCE_EXAMPLE},
    status=201,
    problems=(RecipientRefused, IdempotencyKeyReused, IdempotencyInFlight),
    idempotent=True,
).route(admin, "/sources", changes=Affects.SOURCES)
def create_source(session: Session, call: ApiRequest) -> ApiResponse:
    """Create a source."""
    caller, secrets = current_admin(call), app_state().source_secrets
    fields = call.body.model_dump() | {"scheme": Scheme(call.body.scheme)}
    return idempotent(
        session,
        call,
        lambda: manage.create_source(session, caller, secrets, **fields).public_id,
        render=lambda source_id: _serialize_source(manage.get_source(session, caller, source_id)),
    )


@Endpoint(
    method="GET",
    access=any_of(TenantScope.SOURCES_READ),
    tag=TAG,
    summary="List sources",
    description="Returns the tenant's sources with their delivery counts, sorted by name.",
    query=ListQuery,
    response=SourceList,
    response_examples={"basic": {"sources": [_SOURCE_EXAMPLE], "next_page_token": None}},
    problems=(PageTokenInvalid,),
).route(admin, "/sources")
def list_sources(session: Session, call: ApiRequest) -> ApiResponse:
    """Return a page of the tenant's sources."""
    query: ListQuery = call.query
    sources, token = manage.list_sources(
        session, current_admin(call), limit=query.limit, token=query.page_token
    )
    return ApiResponse({"sources": list(map(_serialize_source, sources)), "next_page_token": token})


@Endpoint(
    method="GET",
    access=any_permission(Permission.SOURCES_READ),
    tag=TAG,
    summary="Get a source",
    description="Returns a source's settings, and how many deliveries it accepted and refused.",
    response=Source,
    response_examples={"basic": _SOURCE_EXAMPLE},
).route(admin, "/sources/<source_id>")
def get_source(session: Session, call: ApiRequest) -> ApiResponse:
    """Return one source."""
    source = manage.get_source(session, current_admin(call), call.path["source_id"])
    return ApiResponse(_serialize_source(source))


@Endpoint(
    method="PATCH",
    access=any_permission(Permission.SOURCES_WRITE),
    tag=TAG,
    summary="Update a source",
    description="Updates a source. The token also needs `tenant:events:publish`. After a new "
    "`secret`, the old one stays valid for 24 hours, so that you can update the provider without "
    "losing deliveries. If the old secret has leaked, also send `revoke_old_secrets`.",
    body=UpdateSourceRequest,
    examples={
        "rotate the secret": {"secret": "replace-with-another-long-random-secret"},
        "publish every type": {"types": None},
    },
    response=Source,
    response_examples={"updated": {**_SOURCE_EXAMPLE, "types": None}},
    problems=(RecipientRefused,),
).route(admin, "/sources/<source_id>", changes=Affects.SOURCES)
def update_source(session: Session, call: ApiRequest) -> ApiResponse:
    """Update a source's settings or secret."""
    source = manage.update_source(
        session,
        current_admin(call),
        app_state().source_secrets,
        call.path["source_id"],
        **call.body.model_dump(exclude_unset=True),
    )
    return ApiResponse(_serialize_source(source))


@Endpoint(
    method="DELETE",
    access=any_permission(Permission.SOURCES_WRITE),
    tag=TAG,
    summary="Delete a source",
    description="Deletes a source with its secrets and counts. Its URL then returns 404. The "
    "events that it published stay in their inboxes.",
    response=DeletedSource,
    response_examples={"deleted": {"source_id": schemas.SOURCE_ID, "status": "deleted"}},
).route(admin, "/sources/<source_id>", changes=Affects.SOURCES)
def delete_source(session: Session, call: ApiRequest) -> ApiResponse:
    """Delete a source."""
    manage.delete_source(session, current_admin(call), call.path["source_id"])
    return ApiResponse({"source_id": call.path["source_id"], "status": "deleted"})


def _serialize_source(source: manage.SourceDetails) -> dict[str, Any]:
    return {
        "source_id": source.public_id,
        "url": source.build_url(app_state().settings.public_url),
        "name": source.name,
        "project": source.project,
        "recipients": source.recipients,
        "scheme": source.scheme,
        "types": source.types,
        "ordering_key_pointer": source.ordering_key_pointer,
        "old_secret_expires_at": format_timestamp(source.old_secret_expires_at),
        "deliveries": {
            outcome.value: {
                "count": count.count,
                "last_at": format_timestamp(count.last_at),
                "last_detail": count.last_detail,
            }
            for outcome, count in source.counts.items()
        },
        "created_at": format_timestamp(source.created_at),
        "updated_at": format_timestamp(source.updated_at),
    }
