"""Accept a CloudEvent as a publish request, and return events as CloudEvents on request."""

from __future__ import annotations

import string
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Annotated, Any, Literal
from urllib.parse import quote

from flask import Request
from orjson import Fragment, dumps
from pydantic import BaseModel, ConfigDict, Field, RootModel

from blueprints.api import cloud_event_format, parsing, schemas
from blueprints.api.call import ApiResponse
from blueprints.api.cloud_event_format import MEDIA_TYPE, RESERVED_PREFIX
from blueprints.api.fields import RequestModel
from blueprints.api.raw_json import RawJson
from restante.errors import ValidationFailed
from restante.inbox.json_text import check_depth, iter_members
from restante.inbox.provenance import check_type
from restante_server.extensions import app_state

BATCH_MEDIA_TYPE = "application/cloudevents-batch+json"
_DATA = frozenset({"data"})
_HEADER_SAFE = string.punctuation.replace("%", "") + " "
Attribute = Annotated[str, Field(min_length=1)]


@dataclass(frozen=True, slots=True)
class BodyParser:
    """A parser for request bodies of one media type, with the schema and examples to document."""

    parse: Callable[[bytes], RequestModel]
    schema: type[BaseModel]
    examples: dict[str, Any]


class CloudEvent(BaseModel):
    """A CloudEvent in the JSON format. Extension attributes are preserved."""

    model_config = ConfigDict(extra="allow")

    specversion: Literal["1.0"] = Field(description="The CloudEvents version.")
    id: Attribute = Field(description="An ID that is unique within `source`.")
    source: Attribute = Field(
        description="A URI that identifies the system that produced the event."
    )
    type: Annotated[str, Field(min_length=1, max_length=128)] = Field(description="The event type.")
    time: Annotated[Attribute, Field(json_schema_extra={"format": "date-time"})] | None = Field(
        default=None, description="When the event occurred (RFC 3339)."
    )
    subject: Attribute | None = Field(
        default=None, description="The resource that the event is about."
    )
    datacontenttype: Attribute | None = Field(
        default=None, description="The media type of the data."
    )
    dataschema: Attribute | None = Field(default=None, description="The URI of the data's schema.")
    data: Any = Field(default=None, description="The event data, as JSON.")
    data_base64: Annotated[Attribute, Field(json_schema_extra={"format": "byte"})] | None = Field(
        default=None, description="Binary event data in base64. Use it instead of `data`."
    )


class CloudEventBatch(RootModel[list[CloudEvent]]):
    """A batch of CloudEvents. The response's other fields are sent as `Restante-*` headers."""


def _restrict_attributes(schema: dict[str, Any]) -> None:
    """Restrict a JSON schema to the allowed names and values of extension attributes."""
    own_attributes = "|".join(
        name for name in cloud_event_format.INPUT_ATTRIBUTES if name.startswith(RESERVED_PREFIX)
    )
    schema["propertyNames"] = {
        "pattern": f"^({own_attributes}|data_base64|(?!{RESERVED_PREFIX})[a-z0-9]{{1,64}})$"
    }
    schema["additionalProperties"] = {
        "anyOf": [
            {"type": "string", "minLength": 1},
            {"type": "integer", "minimum": -(2**31), "maximum": 2**31 - 1},
            {"type": ["boolean", "null"]},
        ]
    }


class PublishCloudEventToAgentRequest(CloudEvent):
    """A CloudEvent to publish. Attributes that start with `restante` are publish options."""

    model_config = ConfigDict(json_schema_extra=_restrict_attributes)

    restanteproject: Annotated[str, Field(pattern="^[A-Za-z0-9_-]{1,64}$")] = Field(
        description="The project's slug. Every recipient needs a grant in the project."
    )
    restantepriority: Annotated[int, Field(ge=-100, le=100)] | None = Field(
        default=None, description="Higher priorities are claimed first. Defaults to 0."
    )
    restantereplyto: Attribute | None = Field(
        default=None, description="The name or ID of the agent that should receive replies."
    )
    restantemaxattempts: Annotated[int, Field(ge=1, le=100)] | None = Field(
        default=None,
        description="The number of failed attempts after which the event moves to quarantine.",
    )
    correlationid: Annotated[str, Field(max_length=200)] | None = Field(
        default=None, description="Your ID for a group of related events."
    )
    causationid: Annotated[str, Field(max_length=200)] | None = Field(
        default=None, description="The ID of the event or request that caused this event."
    )
    partitionkey: Annotated[str, Field(max_length=200, description="The ordering key.")] | None = (
        None
    )
    expirytime: str | None = Field(
        default=None, description="When the event expires if it is still waiting (RFC 3339)."
    )


class PublishCloudEventRequest(PublishCloudEventToAgentRequest):
    """A CloudEvent to publish, with its recipients."""

    restanterecipients: Annotated[str, Field(min_length=1)] = Field(
        description="A comma-separated list of agent names or IDs."
    )


REQUEST_EXAMPLE: dict[str, Any] = {
    "specversion": "1.0",
    "id": "build-512",
    "source": "https://ci.example/acme/site",
    "type": "build.finished",
    "time": "2031-05-01T09:30:00Z",
    "subject": "main",
    "restanteproject": "main",
    "partitionkey": "acme/site",
    "data": {"build": 512, "state": "green"},
}
RESPONSE_EXAMPLE: dict[str, Any] = {
    "specversion": "1.0",
    "id": schemas.EVENT_ID,
    "source": f"https://inbox.example/{schemas.EVENT['producer']['id']}",
    "type": "build.finished",
    "time": schemas.CREATED_AT,
    "restanteevent": schemas.EVENT_ID,
    "restanteproject": "main",
    "restantesequence": "1045",
    "restantestatus": "pending",
    "restantehops": 0,
    "restantesender": schemas.EVENT["producer"]["id"],
    "restantesigned": False,
    "datacontenttype": "application/json",
    "data": schemas.PAYLOAD,
}


def cloud_event_parsers(
    message: type[RequestModel], schema: type[BaseModel], **example_attributes: str
) -> dict[str, BodyParser]:
    """Return an endpoint's `body_parsers` for publishing a CloudEvent.

    Args:
        message: The model that the CloudEvent is converted to.
        schema: The model that describes the CloudEvent in the OpenAPI document.
        example_attributes: Attributes to add to the example.
    """
    example = {"CloudEvent": {**REQUEST_EXAMPLE, **example_attributes}}
    return {MEDIA_TYPE: BodyParser(lambda text: _parse_cloud_event(text, message), schema, example)}


def _parse_cloud_event(text: bytes, message: type[RequestModel]) -> RequestModel:
    value = parsing.parse_json_object(text, _DATA)
    if field_errors := cloud_event_format.find_errors(value):
        raise ValidationFailed(errors=field_errors[: parsing.MAX_FIELD_ERRORS])
    check_type(value["type"], "/type")
    if cloud_event_format.is_generated_source(value["source"], app_state().settings.public_url):
        raise ValidationFailed.at(
            "/source",
            f"is {value['source']!r}, which is reserved for events that the server converts to "
            "CloudEvents. Use a URI that identifies your own system.",
        )
    data: RawJson | None = value.get("data")
    payload = cloud_event_format.to_payload(value, None if data is None else data.text)
    check_depth(payload, "/data", added_levels=1)
    try:
        fields = {
            **cloud_event_format.to_publication(value),
            "payload": RawJson(payload, dict(value), []),
        }
        body: RequestModel = parsing.validate_object(fields, message)
    except ValidationFailed as error:
        raise parsing.rewrite_pointers(error, cloud_event_format.translate_pointer) from None
    return body


def negotiate_cloud_events(response: ApiResponse[Any], request: Request) -> ApiResponse[Any]:
    """Convert a response's events to CloudEvents if the Accept header prefers them.

    A list of events becomes a batch, and the response's other fields become `Restante-*` headers.
    """
    headers = {**response.headers, "Vary": "Accept"}
    if not prefers_cloud_events(request) or response.status != 200:
        return replace(response, headers=headers)
    content = response.content
    if type(content) is bytes:
        return replace(
            response, content=_to_cloud_event(content), headers=headers, media_type=MEDIA_TYPE
        )
    events = [Fragment(_to_cloud_event(dumps(event))) for event in content["events"]]
    for name, value in content.items():
        if name != "events" and value is not None:
            headers[f"Restante-{name.replace('_', '-').title()}"] = (
                quote(value, _HEADER_SAFE) if type(value) is str else dumps(value).decode()
            )
    return replace(response, content=events, headers=headers, media_type=BATCH_MEDIA_TYPE)


def prefers_cloud_events(request: Request) -> bool:
    """Return whether the Accept header prefers CloudEvents to plain JSON."""
    if "cloudevents" not in request.environ.get("HTTP_ACCEPT", ""):
        return False
    best = request.accept_mimetypes.best_match(("application/json", MEDIA_TYPE, BATCH_MEDIA_TYPE))
    return best in (MEDIA_TYPE, BATCH_MEDIA_TYPE)


def _to_cloud_event(event: bytes) -> bytes:
    """Convert a stored event. This runs after the commit, so no input limit may apply here."""
    fields = {field.name: field for field in iter_members(event)}
    values = {name: field.value for name, field in fields.items()}
    if values.get("progress") is not None:
        values["progress"] = cloud_event_format.json_attribute(fields["progress"].text)
    text = None if values["payload"] is None else fields["payload"].text
    return cloud_event_format.serialize_event(
        values, values["payload"], text, public_url=app_state().settings.public_url
    )
