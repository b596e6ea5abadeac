"""Verify signatures behind gunicorn: `python -m tests.support.signature_app PORT`.

Restante's own worker passes each request on unchanged. The Test-Now header sets the clock,
Test-Origin sets the public URL, and the keys come from the test vectors.
"""

# ruff: noqa: E402 - gevent patches before anything else is imported
from __future__ import annotations

from gevent import monkey

monkey.patch_all()

import sys
from collections.abc import Callable, Iterable
from typing import Any

from gunicorn.app.base import BaseApplication
from gunicorn.workers.ggevent import GeventWorker

from blueprints.api_common.auth import build_signature_message
from blueprints.api_common.problems import get_problem_type, render_raw_problem
from restante.auth.signatures.verify import verify
from restante.errors import RestanteError
from restante_server.serving.connections import OpenConnections
from restante_server.serving.worker import RestanteWorker
from tests.support.nonces import use_nonce
from tests.support.vectors import rfc9421 as vectors


class Bare(RestanteWorker):
    """Restante's gunicorn worker without its background tasks."""

    connections = OpenConnections(lambda: 100, 2**20, lambda: None)
    _requests = set[object]()
    load_wsgi = GeventWorker.load_wsgi
    run = GeventWorker.run
    handle_exit = GeventWorker.handle_exit


class Checks:
    """A WSGI app that returns 200 with the signing key, or the problem's status and slug."""

    def __init__(self) -> None:
        self._keys = vectors.profile_keys()
        self._spent: set[tuple[str, str]] = set()

    def __call__(
        self, environ: dict[str, Any], start_response: Callable[..., Any]
    ) -> Iterable[bytes]:
        if environ.get("HTTP_TEST_FORGET"):
            self._spent.clear()
        try:
            parameters = verify(
                build_signature_message(environ, environ["HTTP_TEST_ORIGIN"]),
                now=float(environ["HTTP_TEST_NOW"]),
                find_key=self._keys.get,
                read_content=environ["wsgi.input"].read,
            )
            use_nonce(self._spent, parameters)
            status, text = "200 OK", parameters.keyid
        except RestanteError as error:
            kind = get_problem_type(type(error))
            status, text = f"{kind.status} Refused", kind.slug
        start_response(status, [("Content-Length", str(len(text)))])
        return [text.encode()]


class SignatureServer(BaseApplication):
    """A gunicorn server with one worker, which holds the nonces."""

    def load_config(self) -> None:
        self.cfg.set("bind", f"127.0.0.1:{sys.argv[1]}")
        self.cfg.set("worker_class", Bare)
        self.cfg.set("control_socket_disable", True)

    def load(self) -> Checks:
        return Checks()

    def render_parse_error(self, status: int) -> bytes:
        return render_raw_problem(status)


if __name__ == "__main__":
    SignatureServer().run()
