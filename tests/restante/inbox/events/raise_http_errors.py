"""Make a library fail in several ways, and print the messages and traces of each way as JSON."""

from __future__ import annotations

import json
import secrets
import sys
import traceback
import uuid
from http.server import BaseHTTPRequestHandler, HTTPServer
from importlib import import_module
from threading import Thread

RESPONSES = {
    "long": (400, "prompt is too long: {number} tokens > 200000 maximum"),
    "key": (401, "Incorrect API key provided: sk-****{suffix}."),
    "missing": (404, "The file '{id}' doesn't exist."),
    "rate": (429, "Rate limit reached in org-{id}. Please try again in {number}ms."),
    "credit": (400, "Your credit balance is too low."),
}


class Provider(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        status, form = RESPONSES[self.path.split("/")[1]]
        message = form.format(
            number=secrets.randbelow(10**6), id=uuid.uuid4(), suffix=secrets.token_urlsafe(3)
        )
        self.send_response(status)
        self.send_header("Request-Id", f"req_{secrets.token_hex(7)}")
        self.end_headers()
        error = {"type": "invalid_request_error", "message": message}
        self.wfile.write(json.dumps({"error": error, "id": secrets.token_urlsafe()}).encode())


def call(library: str, url: str) -> None:
    module = import_module("urllib.request" if library == "urllib" else library)
    if library == "urllib":
        module.urlopen(url)
    elif library == "openai":
        module.OpenAI(base_url=url, api_key="key", max_retries=0).models.list()
    elif library == "stripe":
        client = module.StripeClient("key", base_addresses={"api": url}, max_network_retries=0)
        client.v1.customers.list()
    else:
        module.get(url).raise_for_status()


def main(library: str) -> None:
    errors: dict[str, list[tuple[str, str]]] = {}
    shows_body = library in ("openai", "stripe")
    for name in [name for name in (*RESPONSES, "refused") if shows_body or name != "credit"] * 4:
        with HTTPServer(("127.0.0.1", 0), Provider) as server:
            if name == "refused":
                server.server_close()
            else:
                Thread(target=server.handle_request, daemon=True).start()
            try:
                call(library, f"http://127.0.0.1:{server.server_port}/{name}/{uuid.uuid4()}")
            except Exception as error:  # noqa: BLE001 - each library has its own classes
                errors.setdefault(name, []).append((str(error), traceback.format_exc()))
            else:
                sys.exit(f"The request {name} succeeded.")
    json.dump(errors, sys.stdout)


if __name__ == "__main__":
    main(sys.argv[1])
