"""Find the project that a rejected request names, so that its 403 can name the exact scope."""

from __future__ import annotations

import orjson

from blueprints.api_common.body_limits import SMALL_BODY_BYTES
from blueprints.api_common.call import ApiRequest
from blueprints.api_common.parsing import read_bytes
from restante.errors import RestanteError
from restante.permissions.scopes import SLUG

_PROJECT_FIELDS = ("project", "projects")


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
