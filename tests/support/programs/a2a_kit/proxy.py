"""A proxy that lets the A2A compatibility kit call a server that needs a token.

The proxy reads a caller's credentials from the environment, and makes three changes:

- It adds an access token, because the kit sends none.
- It puts its own URL into the agent card, so that the kit keeps using the proxy.
- It appends a number to each `messageId`. The kit sends different messages with the same ID, which
  Restante uses as the idempotency key. `--keep-message-ids` turns this off.
"""

from __future__ import annotations

import argparse
import itertools
import os
import re
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx

MESSAGE_ID = re.compile(rb'"messageId":\s*"[^"]+')
CONNECTION_HEADERS = {"connection", "content-length", "host", "keep-alive", "transfer-encoding"}


class TokenProxy(ThreadingHTTPServer):
    """Forwards requests from a loopback port to `RESTANTE_URL`."""

    def __init__(self, port: int, *, keep_message_ids: bool) -> None:
        super().__init__(("127.0.0.1", port), ForwardingHandler)
        self.url = f"http://127.0.0.1:{port}"
        self.target = os.environ["RESTANTE_URL"]
        self.keep_message_ids = keep_message_ids
        self.numbers = itertools.count(1)
        self.http = httpx.Client(base_url=self.target, timeout=None)  # noqa: S113 - for streams

    def fetch_token(self) -> str:
        """Return a new access token for the A2A endpoints."""
        response = self.http.post(
            "/oauth/token",
            auth=(os.environ["RESTANTE_CLIENT_ID"], os.environ["RESTANTE_CLIENT_SECRET"]),
            data={"grant_type": "client_credentials", "resource": f"{self.target}/a2a"},
        )
        return str(response.raise_for_status().json()["access_token"])


class ForwardingHandler(BaseHTTPRequestHandler):
    """Forwards one request. The response ends when the connection closes."""

    server: TokenProxy

    def do_GET(self) -> None:
        response = self.server.http.get(self.path, headers=self._get_request_headers())
        self._send_head(response)
        target, own = (f"{url}/a2a/".encode() for url in (self.server.target, self.server.url))
        self.wfile.write(response.content.replace(target, own))

    def do_POST(self) -> None:
        proxy = self.server
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if not proxy.keep_message_ids:
            body = MESSAGE_ID.sub(rb"\g<0>-%d" % next(proxy.numbers), body)
        headers = self._get_request_headers() | {"authorization": f"Bearer {proxy.fetch_token()}"}
        with (
            proxy.http.stream("POST", self.path, content=body, headers=headers) as response,
            suppress(ConnectionError),  # The kit closes some streams early.
        ):
            self._send_head(response)
            for chunk in response.iter_raw():
                self.wfile.write(chunk)

    def _get_request_headers(self) -> dict[str, str]:
        headers = {name.lower(): value for name, value in self.headers.items()}
        return {name: headers[name] for name in headers.keys() - CONNECTION_HEADERS}

    def _send_head(self, response: httpx.Response) -> None:
        self.send_response_only(response.status_code)
        for name, value in response.headers.items():
            if name not in CONNECTION_HEADERS:
                self.send_header(name, value)
        self.end_headers()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Add a token to the A2A kit's requests.")
    parser.add_argument("--port", type=int, default=9999)
    parser.add_argument("--keep-message-ids", action="store_true")
    options = parser.parse_args()
    TokenProxy(options.port, keep_message_ids=options.keep_message_ids).serve_forever()
