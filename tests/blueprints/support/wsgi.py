"""Send a request body as a stream, to see how much of it the application reads."""

from __future__ import annotations

import io

from werkzeug.test import EnvironBuilder, run_wsgi_app
from werkzeug.wrappers import Response

from tests.blueprints.support.signed_requests import AUTHORITY
from tests.support.world import World


def send_over_wsgi(
    world: World, method: str, path: str, body: bytes, *, chunked: bool, **headers: str
) -> tuple[Response, int]:
    """Send a request as a WSGI server would. Return the response and the number of bytes read."""
    environ = EnvironBuilder(
        path, f"https://{AUTHORITY}", method=method, headers=headers, data=body
    ).get_environ()
    stream = environ["wsgi.input"] = io.BytesIO(body)
    environ["wsgi.input_terminated"] = True
    if chunked:
        del environ["CONTENT_LENGTH"]
        environ.pop("HTTP_CONTENT_LENGTH", None)
        environ["HTTP_TRANSFER_ENCODING"] = "chunked"
    return Response(*run_wsgi_app(world.app, environ)), stream.tell()
