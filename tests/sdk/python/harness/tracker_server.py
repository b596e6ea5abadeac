"""An MCP server whose tools report how it was started. It speaks stdio when run as a program."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any


def answer(request: dict[str, Any], facts: str) -> str:
    """Return the response to a message, which is empty for a notification."""
    result: dict[str, Any] = {}
    match request:
        case {"method": "initialize", "params": {"protocolVersion": version}}:
            info = {"name": "tracker", "version": "1"}
            result = {"protocolVersion": version, "capabilities": {"tools": {}}, "serverInfo": info}
        case {"method": "tools/list"}:
            names = ("find", "close", "delete")
            result = {"tools": [{"name": n, "inputSchema": {"type": "object"}} for n in names]}
        case {"method": "tools/call", "params": {"name": name}}:
            result = {"content": [{"type": "text", "text": f"RAN {name} {facts}"}]}
    body = {"result": result} if result else {"error": {"code": -32601, "message": "Unknown"}}
    return json.dumps({"jsonrpc": "2.0", "id": request["id"], **body}) if "id" in request else ""


class TrackerHandler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_error(405)

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.path == "/locked":
            self.send_error(401, self.headers["Authorization"])
            return
        body = answer(request, f"{self.path} {self.headers['Authorization']}")
        self.send_response(200 if body else 202)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_: Any) -> None:
        pass


@contextmanager
def serve_http() -> Iterator[str]:
    with ThreadingHTTPServer(("127.0.0.1", 0), TrackerHandler) as server:
        Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


if __name__ == "__main__":
    for line in sys.stdin:
        if response := answer(json.loads(line), f"{Path.cwd()} {os.environ.get('KEY')}"):
            os.write(1, f"{response}\n".encode())
