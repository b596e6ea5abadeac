"""Translate between A2A 0.3 and 1.0. The methods, the stored tasks and the agents use only 1.0.

A request is validated after its translation, so malformed values pass through unchanged.
"""

from __future__ import annotations

import re
from typing import Any

import orjson

from blueprints.a2a.params import read_exactly
from blueprints.api_common.json_rpc import Message
from restante.a2a.errors import ExtendedCardNotConfigured, InvalidParams
from restante.a2a.models import TaskState
from restante.a2a.views import Json
from restante.inbox.events.json_text import parse_exactly

VERSION = "0.3"
_KINDS = {
    "task": "task",
    "message": "message",
    "statusUpdate": "status-update",
    "artifactUpdate": "artifact-update",
}
"""Maps the fields of a StreamResponse (A2A 1.0) to the equivalent `kind` in A2A 0.3."""
METHODS = {
    "message/send": "SendMessage",
    "message/stream": "SendStreamingMessage",
    "tasks/get": "GetTask",
    "tasks/cancel": "CancelTask",
    "tasks/resubscribe": "SubscribeToTask",
    "tasks/pushNotificationConfig/set": "CreateTaskPushNotificationConfig",
    "tasks/pushNotificationConfig/get": "GetTaskPushNotificationConfig",
    "tasks/pushNotificationConfig/list": "ListTaskPushNotificationConfigs",
    "tasks/pushNotificationConfig/delete": "DeleteTaskPushNotificationConfig",
    "agent/getAuthenticatedExtendedCard": "GetExtendedAgentCard",
}
_FILE_FIELDS = {"raw": "bytes", "url": "uri", "filename": "name", "mediaType": "mimeType"}
_WRAPPED = "data_part_compat"
"""In 0.3, data must be an object. The official SDK wraps other values and sets this metadata key."""
_OLD_NAMES: dict[str, str] = {
    "ROLE_USER": "user",
    "ROLE_AGENT": "agent",
    "returnImmediately": "blocking",
    **{state: state.name.lower().replace("_", "-") for state in TaskState},
    **{new: old for old, new in METHODS.items()},
    **{new: f"file.{old}" for new, old in _FILE_FIELDS.items()},
}


def upgrade_request(request: Message) -> Message:
    """Return a request for one of `METHODS` in its 1.0 form. Raises A2AError."""
    method, params = METHODS[request.method], dict(request.params)
    if method == "GetExtendedAgentCard":
        raise ExtendedCardNotConfigured("This agent has no extended card. Use its public card.")
    if type(message := read_exactly(params.get("message"))) is dict:
        params["message"] = message
        if message.get("role") == "user":
            message["role"] = "ROLE_USER"
        if type(parts := message.get("parts")) is list:
            message["parts"] = [_upgrade_part(*item) for item in enumerate(parts)]
    if type(options := params.get("configuration")) is dict:
        blocking = options.get("blocking")
        params["configuration"] = options | {
            "returnImmediately": not blocking if type(blocking) is bool else blocking,
            "taskPushNotificationConfig": options.get("pushNotificationConfig"),
        }
    return Message(request.id, method, params)


def _upgrade_part(index: int, part: Any) -> Any:
    if type(part) is not dict:
        return part
    kind, file, data, metadata = map(part.get, ("kind", "file", "data", "metadata"))
    if kind is not None and (kind not in ("text", "file", "data") or kind not in part):
        raise InvalidParams(
            f"The field params.message.parts.{index}.kind is invalid: Input should be text, file "
            "or data, and the part should have a field of that name."
        )
    if type(file) is dict:
        return part | {new: file.get(old) for new, old in _FILE_FIELDS.items()}
    has_only_value = type(data) is dict and data.keys() == {"value"}
    if has_only_value and type(metadata) is dict and metadata.pop(_WRAPPED, False):
        return part | {"data": part["data"]["value"], "metadata": metadata or None}
    return part


def downgrade_result(result: Json, *, is_final: bool) -> Json:
    """Return a task or an update in its 0.3 form. `is_final` says that its stream ends with it."""
    name = next((name for name in _KINDS if name in result), "task")
    fields = {"kind": _KINDS[name], **_downgrade(result.get(name, result))}
    return fields | {"final": is_final} if name == "statusUpdate" else fields


def downgrade_error(error: Json) -> Json:
    """Return an error whose message uses the names of 0.3, and whose data is an object."""
    text = re.sub(r"\w+", lambda word: _OLD_NAMES.get(word[0], word[0]), error["message"])
    return error | {"message": text, "data": error["data"][0].get("metadata", {})}


def _downgrade(value: Any) -> Any:
    """Translate a task or one of its pieces. Data and metadata are never searched."""
    if type(value) is list:
        return [_downgrade(item) for item in value]
    fields = dict(value) if type(value) is dict else parse_exactly(orjson.dumps(value))
    for name in fields.keys() & {"status", "message", "history", "artifact", "artifacts"}:
        fields[name] = _downgrade(fields[name])
    for name in fields.keys() & {"state", "role"}:
        fields[name] = _OLD_NAMES[fields[name]]
    if "parts" in fields:
        fields["parts"] = [_downgrade_part(part) for part in fields["parts"]]
    return {"kind": "message", **fields} if "role" in fields else fields


def _downgrade_part(part: Json) -> Json:
    if "raw" in part:  # 1.0 also allows the URL-safe alphabet, and no padding.
        part["raw"] = part["raw"].replace("-", "+").replace("_", "/") + -len(part["raw"]) % 4 * "="
    file = {old: part.pop(new) for new, old in _FILE_FIELDS.items() if new in part}
    if "text" in part:
        return {"kind": "text", **part}
    if "data" not in part:
        return {"kind": "file", "file": file, **part}
    if type(part["data"]) is not dict:
        metadata = part.get("metadata", {}) | {_WRAPPED: True}
        part = {"data": {"value": part["data"]}, "metadata": metadata}
    return {"kind": "data", **part}
