"""CloudEvents 1.0 in the JSON format: a publication that is one, and an event told as one. Pure.

A CloudEvent that is published is its event's payload, whole: its data byte for byte, its attributes by value.
Attributes that begin with `restante` are not its own: they say how it is published, and what the server
knows of it when it leaves. (CloudEvents 1.0.2; JSON Event Format 1.0.2; the extensions Correlation,
Partitioning and Expiry Time.)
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
OURS = "restante"
REQUIRED = ("specversion", "id", "source", "type")
DATA = ("data", "data_base64")

PUBLISHED_AS = {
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
"""Attributes, and the members of a publication that they are."""
TOLD_AS = {
    "restanteevent": "event_id",
    "restanteproject": "project",
    "restantestatus": "status",
    "restanteattempts": "attempts",
    "restantemaxattempts": "max_attempts",
    "restantepriority": "priority",
    "restantereplyto": "reply_to",
    "restanteleaseends": "claim_expires_at",
    "restanteleasems": "lease_remaining_ms",
    "restanteprogress": "progress",
}
_IN_DIGITS = {
    "restantesequence": "sequence_number",
    "restanteordering": "ordering_sequence",
    "restantegeneration": "claim_generation",
    "restantefence": "fence",
}
"""Told as text: an Integer of CloudEvents has 32 bits."""
_WRAPPED_AS = {
    "time": "created_at",
    "correlationid": "correlation_id",
    "causationid": "causation_id",
    "partitionkey": "ordering_key",
    "expirytime": "expires_at",
    "traceparent": "traceparent",
}
_ROUTED_BY = ("type", "correlationid", "causationid", "partitionkey")
_TEXTS = ("time", "subject", "datacontenttype", "dataschema", "data_base64")
_TIMESTAMP = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:[0-5]\d)")
_NAME = re.compile(r"[a-z0-9]{1,64}")
_PRODUCER_ID = re.compile(r"[a-z]+_[0-9a-f]{32}|restante")
_INTEGERS = range(-(2**31), 2**31)
# In valid JSON, the first group occurs only between tokens and the second only inside strings.
_WITHOUT_CONTROLS = dict.fromkeys(b"\t\n\r", " ") | {c: f"\\u{c:04x}" for c in range(0x7F, 0xA0)}


def faults(event: Mapping[str, Any]) -> list[dict[str, str]]:
    """What is wrong with it as a CloudEvent: `pointer` and `detail` of each. Null says what absence says."""
    found = [(name, fault) for name in REQUIRED if (fault := _required(event.get(name)))]
    if event.get("specversion") not in (None, "", SPECVERSION):
        found.append(("specversion", f'must be "{SPECVERSION}"'))
    if all(event.get(name) is not None for name in DATA):
        found.append(("data_base64", "comes instead of data, not with it"))
    for name, value in event.items():
        if name not in REQUIRED and name != "data" and value is not None:
            fault = _attribute(name, value)
            if fault is not None:
                found.append((name, fault))
    return [{"pointer": f"/{_escaped(name)}", "detail": detail} for name, detail in found]


def _required(value: Any) -> str | None:
    if value is None:
        return "is required"
    return None if isinstance(value, str) and value else "must be a string that is not empty"


def _attribute(name: str, value: Any) -> str | None:
    if not _NAME.fullmatch(name) and name != "data_base64":
        return "must be named in lower-case letters and digits, at most 64"
    if name.startswith(OURS) and name not in PUBLISHED_AS:
        return "is not known here: remove it"
    if name in _TEXTS:
        return _required(value) or _text(name, value)
    if isinstance(value, bool) or (isinstance(value, str) and value):
        return None
    if isinstance(value, int) and value in _INTEGERS:
        return None
    return "must be a string that is not empty, an integer of 32 bits, or true or false"


def _text(name: str, value: str) -> str | None:
    """What the libraries of its readers would stumble over."""
    try:
        if name == "time":
            datetime.fromisoformat(value.upper() if _TIMESTAMP.fullmatch(value.upper()) else "")
        elif name == "data_base64":
            b64decode(value, validate=True)
    except ValueError:
        return "must be an instant (RFC 3339)" if name == "time" else "must be Base64 (RFC 4648)"
    return None


def publication(event: Mapping[str, Any]) -> dict[str, Any]:
    """The members of a publication but for its payload.

    `source` and `id` are its idempotency key: a producer that sends it again publishes nothing new.
    """
    members = {
        member: event[name] for name, member in PUBLISHED_AS.items() if event.get(name) is not None
    }
    if isinstance(members.get("recipients"), str):
        members["recipients"] = [one.strip() for one in members["recipients"].split(",")]
    told = orjson.dumps([event["source"], event["id"]])
    return {**members, "idempotency_key": f"cloudevent-{hashlib.sha256(told).hexdigest()}"}


def payload(event: Mapping[str, Any], data: bytes | None) -> bytes:
    """The CloudEvent itself, without what says how it is published. `data`: the JSON text of that member."""
    own = {
        name: value
        for name, value in event.items()
        if value is not None and name != "data" and not name.startswith(OURS)
    }
    text = orjson.dumps(
        own, option=orjson.OPT_SORT_KEYS
    )  # sent again in another order it is the same
    return text if data is None else text[:-1] + b',"data":' + data + b"}"


def attribute_of(pointer: str) -> str:
    """Where a fault of a publication stands in the CloudEvent that it was."""
    head, _, rest = pointer.removeprefix("/").partition("/")
    names = {member: name for name, member in PUBLISHED_AS.items()}
    # recipients are one attribute
    return f"/{names.get(head, head)}" + (f"/{rest}" if rest and head != "recipients" else "")


def leaving(
    event: Mapping[str, Any], content: Any, text: bytes | None, *, public_url: str
) -> bytes:
    """An event as a CloudEvent. `content` is its payload's value, `text` its JSON; None: it has none.

    One that came as a CloudEvent leaves as that one; any other is the data of one whose source is its
    producer. What the server knows stands beside it, and nothing in a payload can say it.
    """
    known: dict[str, Any] = {name: event.get(member) for name, member in TOLD_AS.items()}
    for name, member in _IN_DIGITS.items():
        known[name] = None if event.get(member) is None else str(event[member])
    producer = event["producer"]
    known["restantesender"], known["restantesigned"] = producer["id"], producer["signed"]
    if text is not None and _came_as_one(event, content, text, public_url):
        return _dumped(known)[:-1] + b"," + text[text.index(b"{") + 1 :]
    wrapped = {
        "specversion": SPECVERSION,
        "id": event["event_id"],
        "source": f"{public_url}/{producer['id']}",
        "type": event["type"],
        **{name: event.get(member) for name, member in _WRAPPED_AS.items()},
        **known,
    }
    if text is None:
        return _dumped(wrapped)
    about = _dumped({**wrapped, "datacontenttype": "application/json"})
    return about[:-1] + b',"data":' + text + b"}"


def is_generated_source(source: str, public_url: str) -> bool:
    """Return whether `source` has the form that the server gives to the events that it converts."""
    base, _, producer = source.rpartition("/")
    return base == public_url and _PRODUCER_ID.fullmatch(producer) is not None


def json_attribute(text: bytes) -> str:
    """Convert JSON text to a CloudEvents String that parses to the same value.

    An attribute cannot be an object or contain control characters (CloudEvents 1.0.2, "Type System").
    """
    return text.decode().translate(_WITHOUT_CONTROLS)


def _came_as_one(event: Mapping[str, Any], content: Any, text: bytes, public_url: str) -> bool:
    """Whether a payload is a CloudEvent that claims nothing of ours, and nothing else than its event."""
    return (
        isinstance(content, dict)
        and content.get("specversion") == SPECVERSION
        and not any(name.startswith(OURS) for name in content)
        and all(content.get(name) == event[PUBLISHED_AS[name]] for name in _ROUTED_BY)
        and not faults(content)
        and not is_generated_source(content["source"], public_url)
        # parsers disagree about which of two equal names counts
        and sum(1 for _ in iter_members(text)) == len(content)
    )


def _dumped(attributes: dict[str, Any]) -> bytes:
    return orjson.dumps({name: value for name, value in attributes.items() if value is not None})


def _escaped(name: str) -> str:
    return name.replace("~", "~0").replace("/", "~1")
