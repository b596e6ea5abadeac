"""Endpoints to manage sources, which receive webhooks from providers such as GitHub."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import BaseModel, ConfigDict, Field
from sqlalchemy.orm import Session

from blueprints.admin.blueprint import admin, any_permission
from blueprints.api_common import ApiRequest, Router, responses, schemas
from blueprints.api_common.auth import any_of
from blueprints.api_common.fields import (
    AgentAddress,
    ListQuery,
    OptionalProject,
    RequestModel,
    Slug,
)
from blueprints.api_common.idempotency import run_once
from restante.accounts.names import MAX_NAME_LENGTH
from restante.errors import LimitReached, RecipientRefused
from restante.models.sources import Outcome, Scheme
from restante.models.sources import Source as SourceModel
from restante.permissions.roles import Permission
from restante.permissions.scopes import TenantScope
from restante.sources import manage
from restante.sources.secrets import MAX_SECRET_LENGTH
from restante.sources.summary import summarize_source
from restante_server.extensions import app_state

router = Router(admin, tag="Sources")


_PLACE = "For `hmac` and `token`: the header or JSON Pointer that has {}."
_SchemeName = Annotated[Scheme, Field(strict=False)]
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


class SourceOptions(BaseModel):
    """The optional settings of a source. A field here can be set, updated and read.

    Pydantic lists the fields of a model's last base first, so the options follow the main fields.
    """

    types: list[str] | None = Field(
        default=None,
        description="The event types to publish, such as `github.push`, or null for every type. "
        "The scheme's prefix is optional, and a final `*` matches any ending.",
    )
    ordering_key_pointer: str | None = Field(
        default=None,
        description="A JSON Pointer (RFC 6901) into the body. A string or number there becomes "
        "the event's ordering key. By default, events about one pull request, issue or alert share a key.",
    )
    include_own_messages: bool = Field(
        default=False, description="Publish a Slack app's own messages and GitHub bots' comments."
    )
    allow_loops: bool = Field(
        default=False,
        description="Never delay or quarantine deliveries that look like a loop in one issue or "
        "pull request.",
    )
    supersede_types: list[str] | None = Field(
        default_factory=list,
        description="Patterns as in `types`. A matching delivery cancels the waiting events that "
        "match too and have the same ordering key. For a monitor, the default is its firing alerts.",
    )
    signature_header: str | None = Field(
        default=None, description="For `hmac` and `token`: the header with the signature or token."
    )
    type_from: str | None = Field(default=None, description=_PLACE.format("the event type"))
    id_from: str | None = Field(default=None, description=_PLACE.format("the delivery's ID"))
    title_from: str | None = Field(default=None, description=_PLACE.format("the event's title"))


class _CreateFields(RequestModel):
    name: _Name
    project: OptionalProject = Field(
        None,
        description="The slug of the project to publish in. Required if the tenant has several.",
    )
    recipients: _Recipients
    scheme: _SchemeName = Field(description="How the provider signs. It cannot be changed later.")
    secret: _Secret


class CreateSourceRequest(SourceOptions, _CreateFields):
    """A source to create."""


class _UpdateFields(RequestModel):
    name: _Name = ""
    project: _Project = ""
    recipients: _Recipients | None = Field(
        None, description="The names or IDs of the new recipients. Null leaves them unchanged."
    )
    secret: _Secret = ""
    revoke_old_secrets: bool = Field(
        default=False,
        description="Reject replaced secrets from now on, instead of after 24 hours.",
    )


class UpdateSourceRequest(SourceOptions, _UpdateFields):
    """Changes to a source. Omitted fields are unchanged."""


class DeliveryCount(responses.ResponseModel):
    """The deliveries that had one outcome."""

    count: int
    last_at: responses.UtcTimestamp | None
    last_detail: str | None = Field(
        description="The event type of the last delivery, or the error with which it was refused."
    )


class DeliveryCounts(responses.ResponseModel):
    """A source's deliveries since its creation, by outcome."""

    accepted: DeliveryCount = Field(description="Published as events.")
    duplicate: DeliveryCount = Field(description="Redeliveries and replays.")
    ignored: DeliveryCount = Field(description="Unwanted types, own messages and URL checks.")
    bad_signature: DeliveryCount = Field(description="Refused for the signature or its timestamp.")
    too_large: DeliveryCount = Field(description="Refused for exceeding the size limit.")
    malformed: DeliveryCount = Field(description="Refused because the body was incomplete.")
    no_recipient: DeliveryCount = Field(description="Refused because no recipient has the project.")
    inbox_full: DeliveryCount = Field(description="Refused because an inbox was full.")
    too_many_repeats: DeliveryCount = Field(description="Refused for repeating a body too often.")


class _SourceFields(responses.ResponseModel):
    source_id: responses.PublicId
    url: str = Field(description="The URL to give to the provider.")
    name: str
    project: str
    recipients: list[str] = Field(description="The IDs of the agents that get the events.")
    scheme: _SchemeName


class Source(SourceOptions, _SourceFields):
    """A URL at which a provider delivers webhooks."""

    model_config = ConfigDict(json_schema_serialization_defaults_required=True)

    old_secret_expires_at: responses.UtcTimestamp | None = Field(
        description="When the last replaced secret expires. Null if only the current one is valid."
    )
    has_secret: bool = Field(description="Without a secret, every delivery is refused.")
    deliveries: DeliveryCounts
    last_delivery_at: responses.UtcTimestamp | None = Field(description="With any outcome.")
    refused: int = Field(description="The number of refused deliveries, of all causes.")
    filter_drops_everything: bool = Field(
        description="Whether `types` has ignored deliveries and accepted none since the last change."
    )
    created_at: responses.UtcTimestamp
    updated_at: responses.UtcTimestamp


class SourceList(responses.ResponseModel):
    """A page of sources, sorted by name."""

    sources: responses.PageItems[Source]
    next_page_token: responses.NextPageToken


class DeletedSource(responses.ResponseModel):
    """The source that was deleted."""

    source_id: str
    status: Literal["deleted"]


_OPTIONS_EXAMPLE = SourceOptions(
    types=["github.push", "github.pull_request"], ordering_key_pointer="/repository/id"
)
_SETTINGS_EXAMPLE: dict[str, Any] = {
    "name": "github",
    "project": "main",
    "recipients": [schemas.AGENT_ID],
    "scheme": "github",
    **_OPTIONS_EXAMPLE.model_dump(),
}
_SOURCE_EXAMPLE: dict[str, Any] = {
    "source_id": schemas.SOURCE_ID,
    "url": f"https://inbox.example/in/{schemas.SOURCE_ID}",
    **_SETTINGS_EXAMPLE,
    "old_secret_expires_at": None,
    "deliveries": {o.value: {"count": 0, "last_at": None, "last_detail": None} for o in Outcome},
    "has_secret": True,
    "last_delivery_at": None,
    "refused": 0,
    "filter_drops_everything": False,
    "created_at": schemas.LATER,
    "updated_at": schemas.LATER,
}


@router.post(
    "/sources",
    access=any_permission(Permission.SOURCES_WRITE),
    summary="Create a source",
    description="Creates a source and returns the `url` to give to the provider. The token also "
    "needs `tenant:events:publish`. Each recipient needs a grant in the project. A name that is "
    "already taken returns 422.",
    examples={"github": {**_SETTINGS_EXAMPLE, "secret": "replace-with-a-long-random-secret"}},
    response_examples={"created": _SOURCE_EXAMPLE},
    status=201,
    problems=(LimitReached, RecipientRefused),
    idempotent=True,
)
def create_source(session: Session, call: ApiRequest, body: CreateSourceRequest) -> Source:
    """Create a source."""
    caller, secrets = call.admin, app_state().source_secrets
    fields = body.model_dump(exclude_unset=True)
    source_id = run_once(
        session, call, lambda: manage.create_source(session, caller, secrets, **fields).public_id
    )
    return _describe(manage.get_source(session, caller, source_id))


@router.get(
    "/sources",
    access=any_of(TenantScope.SOURCES_READ),
    summary="List sources",
    description="Returns the tenant's sources with their delivery counts, sorted by name.",
    response_examples={"basic": {"sources": [_SOURCE_EXAMPLE], "next_page_token": None}},
)
def list_sources(session: Session, call: ApiRequest, query: ListQuery) -> SourceList:
    """Return a page of the tenant's sources."""
    page = manage.list_sources(session, call.admin, **query.paging)
    return SourceList.of(page.map(_describe))


@router.get(
    "/sources/<source_id>",
    access=any_permission(Permission.SOURCES_READ),
    summary="Get a source",
    description="Returns a source's settings, and how many deliveries it accepted and refused.",
    response_examples={"basic": _SOURCE_EXAMPLE},
)
def get_source(session: Session, call: ApiRequest, source_id: str) -> Source:
    """Return one source."""
    return _describe(manage.get_source(session, call.admin, source_id))


@router.patch(
    "/sources/<source_id>",
    access=any_permission(Permission.SOURCES_WRITE),
    summary="Update a source",
    description="Updates a source. The token also needs `tenant:events:publish`. After a new "
    "`secret`, the old one stays valid for 24 hours, so that you can update the provider without "
    "losing deliveries. If the old secret has leaked, also send `revoke_old_secrets`.",
    examples={
        "rotate the secret": {"secret": "replace-with-another-long-random-secret"},
        "publish every type": {"types": None},
    },
    response_examples={"updated": {**_SOURCE_EXAMPLE, "types": None}},
    problems=(RecipientRefused,),
)
def update_source(
    session: Session, call: ApiRequest, source_id: str, body: UpdateSourceRequest
) -> Source:
    """Update a source's settings or secret."""
    secrets, changes = app_state().source_secrets, body.model_dump(exclude_unset=True)
    if body.recipients is None:
        changes.pop("recipients", None)
    return _describe(manage.update_source(session, call.admin, secrets, source_id, **changes))


@router.delete(
    "/sources/<source_id>",
    access=any_permission(Permission.SOURCES_WRITE),
    summary="Delete a source",
    description="Deletes a source with its secrets and counts. Its URL then returns 404. The "
    "events that it published stay in their inboxes.",
    response_examples={"deleted": {"source_id": schemas.SOURCE_ID, "status": "deleted"}},
)
def delete_source(session: Session, call: ApiRequest, source_id: str) -> DeletedSource:
    """Delete a source."""
    manage.delete_source(session, call.admin, source_id)
    return DeletedSource(source_id=source_id, status="deleted")


def _describe(source: SourceModel) -> Source:
    return Source.of(summarize_source(source, app_state().settings.public_url))
