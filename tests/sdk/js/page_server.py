"""A web page's backend for browser tests. It serves the package and issues tokens."""

from __future__ import annotations

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from tests.sdk.python.real_server import Account

CONTENT_TYPES = {".js": "text/javascript", ".html": "text/html; charset=utf-8"}


class PageServer:
    """Serve an empty page at `/`, the package at `/sdk/` and agent tokens at `/token`."""

    def __init__(self, package: Path, account: Account) -> None:
        handler = type("Bound", (PageHandler,), {"package": package, "account": account})
        self._http = ThreadingHTTPServer(("127.0.0.1", 0), handler)
        self.origin = f"http://127.0.0.1:{self._http.server_address[1]}"
        threading.Thread(target=self._http.serve_forever, daemon=True).start()

    def close(self) -> None:
        self._http.shutdown()
        self._http.server_close()


class PageHandler(BaseHTTPRequestHandler):
    package: Path
    account: Account

    def do_GET(self) -> None:
        if self.path.startswith("/sdk/"):
            file = self.package / self.path.removeprefix("/sdk/")
            self._respond(file.read_bytes(), CONTENT_TYPES[file.suffix])
        else:
            self._respond(b"<!doctype html><title>page</title>", CONTENT_TYPES[".html"])

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self._respond(self.account.caller.request_token(body["scope"]).data, "application/json")

    def _respond(self, content: bytes, content_type: str) -> None:
        self.send_response(200)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, *args: object) -> None:
        """Suppress the access log."""
