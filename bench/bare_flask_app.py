"""The least that a Flask application must do to deliver an event as Restante does.

It commits the event, signals a stream, and commits a claim. It serves one worker, and has no
authentication, validation, leases or acks. Its statements go directly to the database driver.
"""

from __future__ import annotations

import sqlite3
from itertools import count
from queue import Queue
from threading import Lock
from typing import Any

import pymysql
from flask import Flask, Response, request
from sqlalchemy import make_url


def create_app(database_url: str) -> Flask:
    app, signals, numbers, lock = Flask(__name__), Queue[bytes](), count(), Lock()
    connection, mark = _connect(database_url)
    cursor = connection.cursor()
    cursor.execute("CREATE TABLE events (id INTEGER PRIMARY KEY, claimed INTEGER, payload BLOB)")

    @app.post("/events")
    def publish() -> bytes:
        row = (next(numbers), request.get_data())
        with lock:
            cursor.execute(f"INSERT INTO events VALUES ({mark}, 0, {mark})", row)
            connection.commit()
        signals.put(b"data: {}\n\n")
        return b"{}"

    @app.get("/subscribe")
    def subscribe() -> Response:
        return Response(iter(signals.get, None), mimetype="text/event-stream")

    @app.post("/claim")
    def claim() -> bytes:
        with lock:
            cursor.execute("SELECT id, payload FROM events WHERE claimed = 0 ORDER BY id LIMIT 1")
            number, payload = cursor.fetchone()
            cursor.execute(f"UPDATE events SET claimed = 1 WHERE id = {mark}", (number,))
            connection.commit()
        return payload

    return app


def _connect(database_url: str) -> tuple[Any, str]:
    """Return a connection that syncs each commit, and its driver's parameter marker."""
    url = make_url(database_url)
    if url.get_backend_name() != "sqlite":
        return pymysql.connect(**url.translate_connect_args(username="user")), "%s"
    connection = sqlite3.connect(url.database)
    connection.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL")
    return connection, "?"
