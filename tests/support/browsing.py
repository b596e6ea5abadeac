"""Run a cross-origin page in a real browser and collect what its script reports."""

from __future__ import annotations

import json
import os
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from tests.support.ports import free_port
from tests.support.processes import Process
from tests.support.programs import chromium
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.waiting import wait_until

START_SECONDS = 90.0


class Page:
    """A page on its own loopback port. Its script reports with `tell(name, value)`."""

    def __init__(self, script: str) -> None:
        self.told: list[tuple[str, Any]] = []
        text = f"<!doctype html><title>page</title><script>{TELL}{script}</script>"
        port = free_port()
        self.origin = f"http://127.0.0.1:{port}"
        self._server = ThreadingHTTPServer(("127.0.0.1", port), _handler(text, self.told))
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def of(self, name: str) -> list[Any]:
        """Return the values reported under the name."""
        return [value for told, value in self.told if told == name]

    def wait_for(self, name: str, *, timeout_seconds: float = START_SECONDS) -> Any:
        """Wait for the first value reported under the name and return it."""
        wait_until(
            lambda: self.of(name),
            f"the page to report {name} (reported so far: {self.told})",
            timeout_seconds=timeout_seconds,
        )
        return self.of(name)[0]

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()


TELL = """
const tell = (name, value) => fetch("/told", {method: "POST", body: JSON.stringify([name, value])});
const attempt = async (name, what) => {
  let value;
  try { value = await what(); } catch (error) { value = error.name; }
  await tell(name, value);
};
"""


def _handler(text: str, reports: list[tuple[str, Any]]) -> type[BaseHTTPRequestHandler]:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self._answer(text if self.path == "/" else "", "text/html; charset=utf-8")

        def do_POST(self) -> None:
            name, value = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            reports.append((name, value))
            self._answer("", "text/plain")

        def _answer(self, content: str, kind: str) -> None:
            self.send_response(200)
            self.send_header("Content-Type", kind)
            self.end_headers()
            self.wfile.write(content.encode())

        def log_message(self, *args: object) -> None:
            """Not into the test's output."""

    return Handler


def browse(page: Page, folder: Path) -> Process:
    """Open the page in a browser limited to this machine. The caller kills its process group."""
    return Process(
        [
            skip_if_unavailable(chromium.program),
            "--headless",
            *([] if os.geteuid() else ["--no-sandbox"]),  # root has none
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--disable-background-networking",
            "--disable-component-update",
            "--no-first-run",
            "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
            f"--user-data-dir={folder / 'profile'}",
            "--remote-debugging-port=0",
            f"{page.origin}/",
        ],
        log=folder / "browser.log",
    )
