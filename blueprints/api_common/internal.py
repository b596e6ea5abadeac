"""Call an API endpoint from inside another request, without HTTP.

A protocol adapter such as MCP uses this, so that it shares the API's rules instead of repeating them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any
from urllib.parse import urlencode

import orjson
from flask import Request, current_app

from blueprints.api_common.call import JSON, ApiRequest, ApiResponse, request_id
from blueprints.api_common.endpoint import run_view
from blueprints.api_common.middleware import PUBLISHED_KEY, find_event_traceparent, record_published
from blueprints.api_common.parsing import CONTENT_KEY


def call_endpoint(
    outer: ApiRequest,
    name: str,
    *,
    path: Mapping[str, str],
    query: Mapping[str, Any],
    body: Mapping[str, Any] | None,
    headers: Mapping[str, str],
) -> ApiResponse[Any]:
    """Run an endpoint as the caller of `outer`, and return its response.

    Args:
        outer: The authenticated request that is being served. None of its headers is passed on,
            except for the request id and the trace. Its `may_wait` applies to the endpoint.
        name: The Flask endpoint, such as `agents.claim_events`.
        path: The variables of the URL rule.
        query: The query parameters.
        body: The JSON body, which may contain `orjson.Fragment` values.
        headers: The request headers.

    Raises:
        RestanteError: The error that the API would send as a problem document.
    """
    view = current_app.view_functions[name]
    rule = next(current_app.url_map.iter_rules(name))
    (method,) = (rule.methods or set()) - {"HEAD", "OPTIONS"}
    content = b"" if body is None else orjson.dumps(body)
    environ: dict[str, Any] = {
        "REQUEST_METHOD": method,
        "PATH_INFO": current_app.url_map.bind("").build(name, path),
        "QUERY_STRING": urlencode(query),
        "CONTENT_TYPE": JSON,
        "CONTENT_LENGTH": str(len(content)),
        "REMOTE_ADDR": outer.http_request.remote_addr,
        "HTTP_X_REQUEST_ID": request_id(outer.http_request),
        "HTTP_TRACEPARENT": find_event_traceparent(outer.http_request),
        CONTENT_KEY: content,
        **{f"HTTP_{key.upper().replace('-', '_')}": value for key, value in headers.items()},
    }
    call = ApiRequest(Request(environ), outer.caller, dict(path), may_wait=outer.may_wait)
    response = run_view(view, call)
    if published := environ.get(PUBLISHED_KEY):
        record_published(outer.http_request, published)
    return response
