"""Sentry's real libraries, and a local receiver that keeps their reports."""

from __future__ import annotations

import base64
import gzip
import json
import logging
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from unittest.mock import patch

import sentry_sdk
from sentry_sdk.integrations.logging import EventHandler

from tests.support.programs.npm import installed

NPM = "sentry-node-1"  # Increase the number when the lock file changes.


def install_sentry_for_node() -> Path:
    """Install @sentry/node into the test cache and return the folder of its node_modules."""
    return installed(Path(__file__).parent, NPM)


class Tracker(ThreadingHTTPServer):
    """An error tracker that accepts Sentry's envelopes at `dsn`."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _EnvelopeHandler)
        self.dsn = f"http://public@127.0.0.1:{self.server_port}/1"
        self.envelopes: list[str] = []

    @property
    def reports(self) -> list[dict[str, Any]]:
        """The reports of errors, after this process has sent all of its own."""
        sentry_sdk.flush(timeout=60)
        items = [json.loads(line) for text in self.envelopes for line in text.splitlines()]
        return [item for item in items if "event_id" in item and "platform" in item]

    def list_functions(self) -> list[str]:
        """Return the names of the functions in all reported stack traces."""
        return [frame["function"] for report in self.reports for frame in list_frames(report)]

    def assert_no_credential(self, *credentials: str) -> None:
        """Assert that there are reports, and that nothing that was sent contains a credential."""
        assert self.reports
        frames = [frame for report in self.reports for frame in list_frames(report)]
        for spelling in (text for item in credentials for text in _list_spellings(item)):
            places = {
                f"{name} in {frame['function']}"
                for frame in frames
                for name, value in frame.get("vars", {}).items()
                if spelling in str(value)
            }
            is_leaked = any(spelling in envelope for envelope in self.envelopes)
            assert not is_leaked, f"{spelling} was reported. Variables: {sorted(places)}"


class _EnvelopeHandler(BaseHTTPRequestHandler):
    server: Tracker

    def do_POST(self) -> None:
        body = self._read_body()
        is_compressed = self.headers["Content-Encoding"] == "gzip"
        self.server.envelopes.append((gzip.decompress(body) if is_compressed else body).decode())
        self.send_response(200)
        self.end_headers()

    def _read_body(self) -> bytes:
        if length := self.headers["Content-Length"]:
            return self.rfile.read(int(length))
        body = b""
        while size := int(self.rfile.readline(), 16):
            body += self.rfile.read(size)
            self.rfile.readline()
        self.rfile.readline()
        return body

    def log_message(self, *_: Any) -> None:
        """Keep the requests out of the test's output."""


def list_frames(report: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the frames of a report's errors and threads."""
    stacks = [
        item for key in ("exception", "threads") for item in report.get(key, {}).get("values", [])
    ]
    return [frame for item in stacks for frame in (item.get("stacktrace") or {}).get("frames", [])]


def _list_spellings(credential: str) -> list[str]:
    """Return a credential as text, and as it appears at any position of a text in Base64."""
    encoded = (base64.b64encode(credential[start:].encode()).decode() for start in range(3))
    return [credential, *(text[:-4] for text in encoded)]


@contextmanager
def run_tracker() -> Iterator[Tracker]:
    """Run a tracker for other processes."""
    with Tracker() as tracker:
        threading.Thread(target=tracker.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield tracker
        finally:
            tracker.shutdown()


@contextmanager
def track_this_process() -> Iterator[Tracker]:
    """Run a tracker that gets this process's captured exceptions and logged errors.

    Sentry's integrations stay off, because they patch libraries for good. Its limit of ten
    variables for each frame is raised, so that no credential escapes a test by its position.
    """
    handler, scope = EventHandler(logging.ERROR), sentry_sdk.get_global_scope()
    with run_tracker() as tracker, patch("sentry_sdk.serializer.MAX_DATABAG_BREADTH", 1_000):
        client = sentry_sdk.Client(
            tracker.dsn, default_integrations=False, auto_enabling_integrations=False
        )
        scope.set_client(client)
        logging.getLogger().addHandler(handler)
        try:
            yield tracker
        finally:
            logging.getLogger().removeHandler(handler)
            scope.set_client(None)
            client.close()
