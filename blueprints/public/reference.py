"""Serve the API reference at /api/docs. Scalar renders it in the browser from the OpenAPI document."""

from __future__ import annotations

import secrets

from flask import Blueprint, Response, make_response, render_template

from blueprints.api_common.auth import public, requires
from blueprints.public.problems import add_security_headers

blueprint = Blueprint("docs", __name__)

# Only this page allows inline styles. Scalar's style elements carry a nonce. Its code samples also
# have computed style attributes, which neither a nonce nor a fixed list of hashes can allow.
_CONTENT_SECURITY_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self' 'nonce-{nonce}'; "
    "style-src-attr 'unsafe-inline'; img-src 'self'; connect-src 'self'; form-action 'none'; "
    "base-uri 'none'; frame-ancestors 'none'"
)


@blueprint.get("/api/docs")
@requires(public("documentation"))
def docs() -> Response:
    """Show the API reference. The page is not cached, because each response has a new nonce."""
    nonce = secrets.token_urlsafe(16)
    response = add_security_headers(make_response(render_template("reference.html", nonce=nonce)))
    response.headers["Content-Security-Policy"] = _CONTENT_SECURITY_POLICY.format(nonce=nonce)
    response.headers["Cache-Control"] = "no-store"
    return response
