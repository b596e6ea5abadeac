"""Convert between Restante's events and CloudEvents 1.0 in the JSON format.

A published CloudEvent becomes the event's payload: its data byte for byte, and its attributes by
value. Attributes that start with `restante` are reserved and are not stored in the payload. On
input they carry publishing options, and on output they carry the event's state.

See CloudEvents 1.0.2, JSON Event Format 1.0.2, and the Correlation, Partitioning and Expiry Time
extensions.
"""

from __future__ import annotations

import hashlib
import re
from base64 import b64decode
from collections.abc import Mapping
from datetime import datetime
from typing import Any

import orjson

from restante.inbox.json_text import iter_members

MEDIA_TYPE = "application/cloudevents+json"
SPECVERSION = "1.0"
RESERVED_PREFIX = "restante"
REQUIRED = ("specversion", "id", "source", "type")
DATA = ("data", "data_base64")

INPUT_ATTRIBUTES = {
    "type": "type",
    "correlationid": "correlation_id",
    "causationid": "causation_id",
    "partitionkey": "ordering_key",
    "expirytime": "expires_at",
    "restanteproject": "project",
    "restanterecipients": "recipients",
    "restantepriority": "priority",
    "restantereplyto": "reply_to",
    "restantemaxattempts": "max_attempts",
}
"""Maps CloudEvents attributes to the fields of a publication."""
STATE_ATTRIBUTES = {
    "restanteevent": "event_id",
    "restanteproject": "project",
    "restantestatus": "status",
    "restanteattempts": "attempts",
    "restantehops": "hops",
    "restantemaxattempts": "max_attempts",
    "restantepriority": "priority",
    "restantereplyto": "reply_to",
    "restanteleaseends": "claim_expires_at",
    "restanteleasems": "lease_remaining_ms",
    "restanteprogress": "progress",
}
_STRINGIFIED_ATTRIBUTES = {
    "restantesequence": "sequence_number",
    "restanteordering": "ordering_sequence",
    "restantegeneration": "claim_generation",
    "restantefence": "fence",
}
"""Numbers that are sent as strings, because a CloudEvents Integer has only 32 bits."""
_WRAPPER_ATTRIBUTES = {
    "time": "created_at",
    "correlationid": "correlation_id",
    "causationid": "causation_id",
    "partitionkey": "ordering_key",
    "expirytime": "expires_at",
    "traceparent": "traceparent",
}
_ROUTING_ATTRIBUTES = ("type", "correlationid", "causationid", "partitionkey")
_STRING_ATTRIBUTES = ("time", "subject", "datacontenttype", "dataschema", "data_base64")
_TIMESTAMP = re.compile(r"\d{4}-\d\d-\d\dT([01]\d|2[0-3]):\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:[0-5]\d)")
_NAME = re.compile(r"[a-z0-9]{1,64}")
_PRODUCER_ID = re.compile(r"[a-z]+_[0-9a-f]{32}|restante")
_INTEGERS = range(-(2**31), 2**31)
# In valid JSON, the first group occurs only between tokens and the second only inside strings.
_WITHOUT_CONTROLS = dict.fromkeys(b"\t\n\r", " ") | {c: f"\\u{c:04x}" for c in range(0x7F, 0xA0)}


def find_errors(event: Mapping[str, Any]) -> list[dict[str, str]]:
    """Return the `pointer` and `detail` of each error in a CloudEvent. Null counts as absent."""
    errors = [(name, error) for name in REQUIRED if (error := _check_required(event.get(name)))]
    if event.get("specversion") not in (None, "", SPECVERSION):
        errors.append(("specversion", f'must be "{SPECVERSION}"'))
    if all(event.get(name) is not None for name in DATA):
        errors.append(("data_base64", "cannot be combined with data. Provide only one of them."))
    for name, value in event.items():
        if name not in REQUIRED and name != "data" and value is not None:
            error = _check_attribute(name, value)
            if error is not None:
                errors.append((name, error))
    return [{"pointer": f"/{_escape_pointer(name)}", "detail": detail} for name, detail in errors]


def _check_required(value: Any) -> str | None:
    if value is None:
        return "is required"
    return None if isinstance(value, str) and value else "must be a non-empty string"


def _check_attribute(name: str, value: Any) -> str | None:
    if not _NAME.fullmatch(name) and name != "data_base64":
        return "is not a valid attribute name. Use 1 to 64 lowercase letters and digits."
    if name.startswith(RESERVED_PREFIX) and name not in INPUT_ATTRIBUTES:
        return (
            f"is not a known attribute. The prefix {RESERVED_PREFIX!r} is reserved, so rename the "
            "attribute."
        )
    if name in _STRING_ATTRIBUTES:
        return _check_required(value) or _check_format(name, value)
    if isinstance(value, bool) or (isinstance(value, str) and value):
        return None
    if isinstance(value, int) and value in _INTEGERS:
        return None
    return "must be a non-empty string, a 32-bit integer or a boolean"


def _check_format(name: str, value: str) -> str | None:
    """Check the formats that CloudEvents libraries would fail to parse."""
    try:
        if name == "time":
            datetime.fromisoformat(value.upper() if _TIMESTAMP.fullmatch(value.upper()) else "")
        elif name == "data_base64":
            b64decode(value, validate=True)
    except ValueError:
        return "must be an RFC 3339 timestamp" if name == "time" else "must be Base64 (RFC 4648)"
    return None


def to_publication(event: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of the publication for a CloudEvent, except its payload.

    The idempotency key is derived from `source` and `id`, so resending a CloudEvent publishes
    nothing.
    """
    fields = {
        field_name: event[name]
        for name, field_name in INPUT_ATTRIBUTES.items()
        if event.get(name) is not None
    }
    if isinstance(fields.get("recipients"), str):
        fields["recipients"] = [recipient.strip() for recipient in fields["recipients"].split(",")]
    identity = orjson.dumps([event["source"], event["id"]])
    return {**fields, "idempotency_key": f"cloudevent-{hashlib.sha256(identity).hexdigest()}"}


def to_payload(event: Mapping[str, Any], data: bytes | None) -> bytes:
    """Return the CloudEvent as JSON without its reserved attributes. `data` is raw JSON text."""
    attributes = {
        name: value
        for name, value in event.items()
        if value is not None and name != "data" and not name.startswith(RESERVED_PREFIX)
    }
    # Sorting makes a retry with another key order identical.
    text = orjson.dumps(attributes, option=orjson.OPT_SORT_KEYS)
    return text if data is None else text[:-1] + b',"data":' + data + b"}"


def translate_pointer(pointer: str) -> str:
    """Translate a JSON Pointer into a publication to one into the original CloudEvent."""
    head, _, rest = pointer.removeprefix("/").partition("/")
    names = {field_name: name for name, field_name in INPUT_ATTRIBUTES.items()}
    # All recipients are in one attribute, so the index is dropped.
    return f"/{names.get(head, head)}" + (f"/{rest}" if rest and head != "recipients" else "")


def serialize_event(
    event: Mapping[str, Any], content: Any, text: bytes | None, *, public_url: str
) -> bytes:
    """Serialize an event as a CloudEvent.

    An event that was published as a CloudEvent is returned as that CloudEvent. Any other payload
    becomes the `data` of a new one whose source is the producer. The server adds the event's state
    in reserved attributes, which a payload cannot forge.

    Args:
        content: The parsed payload.
        text: The payload's JSON text, or None if the event has no payload.
    """
    state: dict[str, Any] = {
        name: event.get(field_name) for name, field_name in STATE_ATTRIBUTES.items()
    }
    for name, field_name in _STRINGIFIED_ATTRIBUTES.items():
        state[name] = None if event.get(field_name) is None else str(event[field_name])
    producer = event["producer"]
    state["restantesender"], state["restantesigned"] = producer["id"], producer["signed"]
    if origin := event.get("schedule"):
        state["restanteschedule"] = origin["schedule_id"]
        state["restanteoccurrence"] = origin["occurrence_at"]
    if text is not None and _is_cloud_event(event, content, text, public_url):
        return _dump_without_nulls(state)[:-1] + b"," + text[text.index(b"{") + 1 :]
    wrapped = {
        "specversion": SPECVERSION,
        "id": event["event_id"],
        "source": f"{public_url}/{producer['id']}",
        "type": event["type"],
        **{name: event.get(field_name) for name, field_name in _WRAPPER_ATTRIBUTES.items()},
        **state,
    }
    if text is None:
        return _dump_without_nulls(wrapped)
    envelope = _dump_without_nulls({**wrapped, "datacontenttype": "application/json"})
    return envelope[:-1] + b',"data":' + text + b"}"


def is_generated_source(source: str, public_url: str) -> bool:
    """Return whether `source` has the form that the server gives to the events that it converts."""
    base, _, producer = source.rpartition("/")
    return base == public_url and _PRODUCER_ID.fullmatch(producer) is not None


def json_attribute(text: bytes) -> str:
    """Convert JSON text to a CloudEvents String that parses to the same value.

    An attribute cannot be an object or contain control characters (CloudEvents 1.0.2, "Type System").
    """
    return text.decode().translate(_WITHOUT_CONTROLS)


def _is_cloud_event(event: Mapping[str, Any], content: Any, text: bytes, public_url: str) -> bool:
    """Return whether a payload is a valid CloudEvent that matches its event and forges nothing."""
    return (
        isinstance(content, dict)
        and content.get("specversion") == SPECVERSION
        and not any(name.startswith(RESERVED_PREFIX) for name in content)
        and all(content.get(name) == event[INPUT_ATTRIBUTES[name]] for name in _ROUTING_ATTRIBUTES)
        and not find_errors(content)
        and not is_generated_source(content["source"], public_url)
        # Parsers disagree about duplicate keys, so there must be none.
        and sum(1 for _ in iter_members(text)) == len(content)
    )


def _dump_without_nulls(attributes: dict[str, Any]) -> bytes:
    return orjson.dumps({name: value for name, value in attributes.items() if value is not None})


def _escape_pointer(name: str) -> str:
    return name.replace("~", "~0").replace("/", "~1")
