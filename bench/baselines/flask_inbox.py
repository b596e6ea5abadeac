"""The raw SQL baseline behind plain Flask. It shows what HTTP alone costs.

It supports one recipient per publish and only acks in a settle. BENCH_DATABASE_URL names the database.
"""

# ruff: noqa: E402 - gevent must patch before any other import
from __future__ import annotations

from gevent import monkey

monkey.patch_all()

import os
from collections.abc import Callable
from typing import Any

import orjson
from flask import Flask, Response, request
from gevent.queue import LifoQueue

from bench.baselines import sql

CONNECTIONS_PER_WORKER = 8

app = Flask(__name__)
_pool: LifoQueue = LifoQueue()
for _ in range(CONNECTIONS_PER_WORKER):
    _pool.put(None)  # Each connection is opened on first use.


def _run(operation: Callable[..., Any], *arguments: Any) -> Any:
    connection = _pool.get()
    try:
        connection = connection or sql.connect(os.environ["BENCH_DATABASE_URL"])
        return operation(connection, *arguments)
    except Exception:
        connection = None
        raise
    finally:
        _pool.put(connection)


def _json(content: Any, status: int = 200) -> Response:
    return Response(orjson.dumps(content), status, mimetype="application/json")


def _recipient(agent_id: str) -> bytes:
    return bytes.fromhex(agent_id.partition("_")[2])


@app.post("/api/v1/events")
def publish() -> Response:
    events = orjson.loads(request.get_data())["events"]
    agent_id = events[0]["recipients"][0]
    created = _run(sql.publish, _recipient(agent_id), [orjson.dumps(e["payload"]) for e in events])
    results = [
        {
            "event_id": f"evt_{event_id}",
            "recipient_id": agent_id,
            "sequence_number": number,
            "status": "pending",
        }
        for event_id, number in created
    ]
    return _json({"events": results}, 201)


@app.post("/api/v1/agents/<agent_id>/inbox/claim")
def claim(agent_id: str) -> Response:
    limit = orjson.loads(request.get_data())["limit"]
    events = [
        {
            "event_id": f"evt_{event_id.hex()}",
            "sequence_number": number,
            "claim_generation": generation,
            "payload": orjson.Fragment(body),
        }
        for event_id, number, generation, body in _run(sql.claim, _recipient(agent_id), limit)
    ]
    return _json({"events": events})


@app.post("/api/v1/agents/<agent_id>/inbox/settle")
def settle(agent_id: str) -> Response:
    acks = orjson.loads(request.get_data())["ack"]
    leases = [(bytes.fromhex(a["event_id"][4:]), a["claim_generation"]) for a in acks]
    if _run(sql.ack, _recipient(agent_id), leases) != len(leases):
        return _json({"type": "/problems/stale-claim"}, 409)
    return _json({"results": [{"event_id": a["event_id"], "status": "completed"} for a in acks]})
