"""Parse and validate a request's JSON body, query string and headers.

Validation reports all field errors at once, each with a pointer to the field.
"""

from __future__ import annotations

import re
from codecs import BOM_UTF8
from collections.abc import Callable, Container, Iterator
from functools import partial
from typing import Any, TypeVar
from urllib.parse import parse_qsl

import orjson
from flask import Request
from pydantic import BaseModel, ValidationError
from pydantic_core import ErrorDetails

from blueprints.api_common import raw_json
from blueprints.api_common.admission import read_admitted
from blueprints.api_common.auth import find_header_lines
from blueprints.api_common.body_limits import SMALL_BODY_BYTES
from blueprints.api_common.call import ApiRequest
from blueprints.api_common.problems import BodyTooLarge, MalformedJson, UnsupportedMediaType
from restante.accounts import names
from restante.accounts.agents import DESCRIPTION_MESSAGE, DESCRIPTION_PATTERN
from restante.coordination.memory import Precondition
from restante.errors import PayloadTooLarge, RestanteError, ValidationFailed
from restante.inbox.events.titles import TITLE_MESSAGE, TITLE_PATTERN
from restante.instrumentation import read_traceparent
from restante.permissions.scopes import SLUG
from restante_server.extensions import app_state
from restante_server.fairness.scheduler import pace

M = TypeVar("M", bound=BaseModel)
RAW_FIELDS = frozenset({"payload", "result", "progress"})
"""Fields that are preserved byte for byte at any level of a body. A model can set `raw_members`."""

MAX_FIELD_ERRORS = 100
CONTENT_KEY = "restante.content"
"""The WSGI environ key for a body that is in memory already."""
_JSON_CONTENT_TYPE = re.compile(
    r'application/json(\s*+;\s*+charset="?utf-?8"?)?\s*+;?\s*+', re.IGNORECASE
)
_VALID_IDEMPOTENCY_KEY = re.compile(r"[!-~](?:[ -~]{0,126}[!-~])?")
_LENGTH_SUFFIX = re.compile(r" after validation, not (?:\d+|more)$")
_MESSAGE_BY_PATTERN = {
    names.NO_CONTROLS_PATTERN: names.NO_CONTROLS_MESSAGE,
    names.REASON_PATTERN: names.REASON_MESSAGE,
    TITLE_PATTERN: TITLE_MESSAGE,
    DESCRIPTION_PATTERN: DESCRIPTION_MESSAGE,
    "^[A-Za-z0-9_-]{1,64}$": "must be 1 to 64 letters, digits, hyphens or underscores",
    "^evt_[0-9a-f]{32}$": "must be an event ID: evt_ followed by 32 lowercase hex digits",
    "^[0-9a-f]{32}$": "must be 32 lowercase hex digits",
}
_SUBJECT = re.compile(r"^(?:Input|String|List|Tuple|Dictionary|Set|Frozenset|Value) should ")

_MESSAGE_BY_ERROR_TYPE = {
    "extra_forbidden": "is not a known field. Check its spelling or remove it.",
    "missing": "is required",
    "int_type": "must be an integer",
    "bool_type": "must be true or false",
    "string_type": "must be a string",
    "float_type": "must be a number",
    "dict_type": "must be a JSON object",
    "model_type": "must be a JSON object",
    "list_type": "must be an array",
    "tuple_type": "must be an array",
    "model_attributes_type": "must be a JSON object",
    "int_parsing": "must be an integer",
    "int_from_float": "must be an integer",
    "float_parsing": "must be a number",
    "finite_number": "must be a finite number",
    "bool_parsing": "must be true or false",
    "string_unicode": "must be a valid Unicode string",
}
_MESSAGE_BY_MISSING_FIELD: dict[tuple[int | str, ...], str] = {
    ("claim_generation",): 'is required. Send a JSON body such as {"claim_generation": 1}, with '
    "the value that the claim returned for this event.",
    ("expected",): "is required. Get the callback, review its url, mode and projects, and send "
    "those three fields as this object.",
}
_UNKNOWN_PARAMETER = "is not a known query parameter. Check its spelling or remove it."

_ETAG = r'(?:W/)?"[\x21\x23-\x7e]*"'
_ETAG_LIST = re.compile(rf"{_ETAG}(?:\s*,\s*{_ETAG})*")
# Weak tags never match (RFC 9110, section 13.1.1), nor do tags that are not version numbers.
_VERSION = re.compile(r'(?<!W/)"([1-9][0-9]{0,18})"')
_PROJECT_FIELDS = ("project", "projects")


def read_content(request: Request, limit: int) -> bytes:
    """Read the body whatever its media type, and cache it for `read_bytes`.

    Raises BodyTooLarge, or MalformedJson if the body cannot be read to its end.
    """
    environ = request.environ
    content = environ[CONTENT_KEY] = _read_or_reject(
        environ, _check_content_length(environ, limit), limit
    )
    return content


def iter_content(request: Request, limit: int, first: int, step: int) -> Iterator[bytes]:
    """Yield the `first` bytes of the body, and then pieces of `step` bytes. See `read_content`."""
    length = _check_content_length(request.environ, limit)
    return _iter_input(request.environ, length, limit, first, step)


def check_unused_body(request: Request, limit: int) -> None:
    """Raise BodyTooLarge if a route that ignores its body was sent more than `limit` bytes."""
    if _check_content_length(request.environ, limit) is None:
        _read_or_reject(request.environ, None, limit)


def has_no_body(request: Request) -> bool:
    """Whether the request announces no body."""
    environ = request.environ
    is_empty = environ.get("CONTENT_LENGTH") in (None, "", "0")
    return is_empty and "HTTP_TRANSFER_ENCODING" not in environ


def read_bytes(request: Request, limit: int) -> bytes:
    """Check the media type and size of the body, and return it. An empty body needs no media type.

    A leading byte order mark is removed (RFC 8259, section 8.1).

    Args:
        request: The request to read.
        limit: The maximum size in bytes. A larger body is not read to its end.

    Raises:
        BodyTooLarge: The body exceeds `limit`.
        UnsupportedMediaType: The Content-Type or Content-Encoding is not accepted.
        MalformedJson: The body is incomplete.
    """
    environ = request.environ
    length = _check_content_length(environ, limit)
    # Check before reading if possible, because the search for a token consumes a form's body.
    is_checked = bool(environ.get("CONTENT_TYPE")) and not has_no_body(request)
    if is_checked:
        _check_media_type(environ)
    text: bytes | None = environ.get(CONTENT_KEY)
    if text is None:
        text = _read_or_reject(environ, length, limit)
    if len(text) > limit:  # The signature check may have read it under a higher limit.
        raise _too_large(limit)
    if text and not is_checked:
        _check_media_type(environ)
    return text.removeprefix(BOM_UTF8)


def _check_media_type(environ: dict[str, Any]) -> None:
    content_type = environ.get("CONTENT_TYPE", "")
    if not content_type:
        raise UnsupportedMediaType(
            "The request has no Content-Type header. Send Content-Type: application/json."
        )
    if content_type != "application/json" and not _JSON_CONTENT_TYPE.fullmatch(content_type):
        raise UnsupportedMediaType(
            f"The Content-Type {content_type[:80]!r} is not supported. Send the body as UTF-8 "
            "JSON, with Content-Type: application/json."
        )
    if environ.get("HTTP_CONTENT_ENCODING", "identity").lower() != "identity":
        raise UnsupportedMediaType(
            "Compressed request bodies are not supported. Send the body without a Content-Encoding."
        )


def _check_content_length(environ: dict[str, Any], limit: int) -> int | None:
    """Return the Content-Length if it is valid. Raises BodyTooLarge if it exceeds `limit`."""
    header = environ.get("CONTENT_LENGTH", "")
    length = int(header) if header.isdecimal() and len(header) < 19 else None
    if length is not None and length > limit:
        raise _too_large(limit, length)
    return length


def _too_large(limit: int, length: int | None = None) -> BodyTooLarge:
    size = f"more than {limit}" if length is None else length
    return BodyTooLarge(
        f"The request body is {size} bytes, and this endpoint accepts at most {limit}. Send "
        "less data in one request.",
        limit_bytes=limit,
    )


def _read_or_reject(environ: dict[str, Any], length: int | None, limit: int) -> bytes:
    pieces = _iter_input(environ, length, limit, limit + 1, limit + 1)
    return read_admitted(partial(b"".join, pieces), limit if length is None else length)


def _iter_input(
    environ: dict[str, Any], length: int | None, limit: int, first: int, step: int
) -> Iterator[bytes]:
    # A chunked body can only be read if the WSGI server signals where it ends.
    if length is None and not environ.get("wsgi.input_terminated"):
        return
    size, end = 0, limit + 1 if length is None else length
    while wanted := min(step if size else first, end - size):
        try:
            piece = environ["wsgi.input"].read(wanted)
        # Each WSGI server has its own errors for bad chunks and disconnects.
        except Exception as error:
            raise MalformedJson(
                "The server could not read the whole request body. Send the request again, with a "
                "Content-Length or in chunks of at least 256 bytes."
            ) from error
        if (size := size + len(piece)) > limit:
            raise _too_large(limit)
        if len(piece) < wanted:
            if length is not None:
                raise MalformedJson(
                    f"The request body ended after {size} bytes, but its Content-Length is "
                    f"{length}. Send the request again."
                )
            end = size
        yield piece


def read_body(text: bytes, model: type[BaseModel], *, largest_raw: int | None = None) -> Any:
    """Parse a body as its model, or as the variant of the model that it matches.

    See `read_object` for `largest_raw`. Raises MalformedJson and ValidationFailed.
    """
    value = parse_json_object(
        text, getattr(model, "raw_members", RAW_FIELDS), largest_raw=largest_raw
    )
    choose: Callable[[dict[str, Any]], type[BaseModel]] | None = getattr(model, "variant", None)
    if choose is not None:
        model = choose(value)
    try:
        return model.__pydantic_validator__.validate_python(value)
    except ValidationError as error:
        pace()  # There can be 100,000 errors.
        raise ValidationFailed(errors=_convert_errors(error, is_query=False)) from None


def parse_json_object(
    text: bytes, raw: frozenset[str], *, largest_raw: int | None = None
) -> dict[str, Any]:
    """Parse a JSON object, preserving the fields named in `raw` as bytes.

    Raises MalformedJson and ValidationFailed.
    """
    try:
        return raw_json.read_object(text, raw, largest_raw=largest_raw)
    except raw_json.InvalidJsonObject as error:
        raise MalformedJson(str(error)) from None
    except raw_json.EnvelopeTooComplex:
        detail = (
            f"The request has more than {raw_json.MAX_ENVELOPE_PARTS:,} fields and array items outside its "
            "payloads. Split it into smaller requests."
        )
        raise ValidationFailed.at("", detail) from None


def read_query(request: Request, model: type[M], *, repeatable: Container[str] = ()) -> M:
    """Parse the query string as the model. Each parameter in `repeatable` becomes a list.

    Raises ValidationFailed, with parameter names as pointers.
    """
    text = request.environ.get("QUERY_STRING", "")
    values: dict[str, Any] = {}
    if text:
        try:
            pairs = parse_qsl(text, keep_blank_values=True, errors="strict", max_num_fields=100)
        except ValueError:
            raise ValidationFailed.at(
                "", "The query string must be valid UTF-8 and have at most 100 parameters."
            ) from None
        for name, value in pairs:
            if name in repeatable:
                values.setdefault(name, []).append(value)
                continue
            if name in values:
                raise ValidationFailed.at(
                    name, "appears more than once in the query string. Send it once."
                )
            values[name] = value
    try:
        query: M = model.__pydantic_validator__.validate_python(values)
    except ValidationError as error:
        raise ValidationFailed(errors=_convert_errors(error, is_query=True)) from None
    return query


def check_payload_size(text: bytes, pointer: str) -> bytes:
    """Return `text` unchanged, or raise PayloadTooLarge if it exceeds the payload limit."""
    limit = app_state().settings.payload_limit_bytes
    if len(text) > limit:
        raise PayloadTooLarge.for_payload(len(text), limit, pointer)
    return text


def idempotency_key(request: Request) -> str | None:
    """Return the Idempotency-Key header or None. Raises ValidationFailed if it is invalid."""
    key: str | None = request.environ.get("HTTP_IDEMPOTENCY_KEY")
    if key is not None and not _VALID_IDEMPOTENCY_KEY.fullmatch(key):
        raise ValidationFailed.at("Idempotency-Key", "must be 1 to 128 visible ASCII characters")
    # WSGI joins repeated headers with a comma, but keys may contain one.
    if key is not None and "," in key:
        sent = [name.lower() for name, _ in find_header_lines(request.environ) or ()]
        if sent.count("idempotency-key") > 1:
            raise ValidationFailed.at(
                "Idempotency-Key", "appears more than once. Send the header once."
            )
    return key


def traceparent(request: Request) -> str | None:
    """Return the request's W3C traceparent, or None if it has no valid one."""
    return read_traceparent(request.environ.get("HTTP_TRACEPARENT"))


def _build_pointer(parts: tuple[int | str, ...]) -> str:
    """Build a JSON pointer (RFC 6901) from the parts of a path."""
    return "".join("/" + str(part).replace("~", "~0").replace("/", "~1") for part in parts)


def rewrite_pointers(error: ValidationFailed, rewrite: Callable[[str], str]) -> ValidationFailed:
    """Return a copy of the error, with `rewrite` applied to the pointer of each field."""
    errors = [{**item, "pointer": rewrite(item["pointer"])} for item in error.members["errors"]]
    return ValidationFailed(errors=errors)


def _convert_errors(error: ValidationError, *, is_query: bool) -> list[dict[str, str]]:
    """Convert pydantic's errors. For a query string, pointers are plain parameter names."""
    errors = []
    for item in error.errors(include_url=False, include_input=False)[:MAX_FIELD_ERRORS]:
        location = item["loc"]
        pointer = str(location[0]) if is_query and location else _build_pointer(location)
        errors.append({"pointer": pointer, "detail": _format_message(item, is_query=is_query)})
    return errors


def _format_message(field_error: ErrorDetails, *, is_query: bool) -> str:
    """Word an error so that it reads as a sentence after the field's name."""
    if is_query and field_error["type"] == "extra_forbidden":
        return _UNKNOWN_PARAMETER
    if field_error["type"] == "missing" and field_error["loc"] in _MESSAGE_BY_MISSING_FIELD:
        return _MESSAGE_BY_MISSING_FIELD[field_error["loc"]]
    if message := _MESSAGE_BY_ERROR_TYPE.get(field_error["type"]):
        return message
    if message := _MESSAGE_BY_PATTERN.get(field_error.get("ctx", {}).get("pattern", "")):
        return message
    text = _SUBJECT.sub("must ", field_error["msg"].removeprefix("Value error, "))
    return _LENGTH_SUFFIX.sub("", text)


def read_precondition(request: Request) -> Precondition | None:
    """Return the precondition that If-Match or If-None-Match sets for a write, if any.

    See RFC 9110, section 13.1. Raises ValidationFailed if a header is malformed or both are sent.
    """
    match: str | None = request.environ.get("HTTP_IF_MATCH")
    none_match: str | None = request.environ.get("HTTP_IF_NONE_MATCH")
    if match is not None and none_match is not None:
        raise ValidationFailed.at(
            "If-None-Match", "cannot be combined with If-Match. Send only one of the two headers."
        )
    if none_match is not None:
        if none_match.strip() != "*":
            raise ValidationFailed.at(
                "If-None-Match",
                "must be * in a write request. The write then succeeds only if the key does not "
                "exist",
            )
        return Precondition(present=False)
    if match is None:
        return None
    if match.strip() == "*":
        return Precondition(present=True)
    if not _ETAG_LIST.fullmatch(match.strip()):
        raise ValidationFailed.at(
            "If-Match",
            'must be a quoted version such as "17", a comma-separated list of them, or *',
        )
    return Precondition(frozenset(int(version) for version in _VERSION.findall(match)))


def peek_project(call: ApiRequest) -> str | None:
    """Return the first project slug in the query string or JSON body, or None.

    The request is not validated and the project is not looked up, so the result reveals nothing.
    The caller is not authorized, so only a small body with a Content-Length is read.
    """
    request = call.http_request
    query = {name: request.args.get(name, "").split(",") for name in _PROJECT_FIELDS}
    slug = _find_slug(query)
    if slug is not None or not request.content_length:
        return slug
    try:
        body = orjson.loads(call.raw_body or read_bytes(request, SMALL_BODY_BYTES))
    except (RestanteError, orjson.JSONDecodeError):
        return None
    nested = body.get("events", body.get("event")) if isinstance(body, dict) else None
    return _find_slug(body) or _find_slug(_first(nested))


def _find_slug(fields: object) -> str | None:
    if not isinstance(fields, dict):
        return None
    values = (_first(fields.get(name)) for name in _PROJECT_FIELDS)
    return next((v for v in values if isinstance(v, str) and SLUG.fullmatch(v)), None)


def _first(value: object) -> object:
    return value[0] if isinstance(value, list) and value else value
