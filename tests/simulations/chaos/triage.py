"""A member's script that redrives and discards quarantined events while the agents work."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

from tests.simulations.chaos.client import RecordingClient

PATH = "/api/v1/admin/quarantine"
LONGEST_PAUSE_SECONDS = 1.0


def triage(caller: RecordingClient, stop: Callable[[], bool]) -> None:
    """Redrive or discard the most recently quarantined events until `stop` returns true."""
    while not stop():
        time.sleep(caller.draw.uniform(0, LONGEST_PAUSE_SECONDS))
        listing = ("GET", f"{PATH}?limit=10", None)
        status, page = caller.call("list_quarantine", {}, listing, tell=_event_ids)
        if status != 200 or not page["events"]:
            continue
        verb, chosen = caller.draw.choice(("redrive", "redrive", "discard")), _event_ids(page)
        body = {**chosen, "reason": "on purpose"} | ({"force": True} if verb == "redrive" else {})
        caller.call(verb, chosen, ("POST", f"{PATH}/{verb}", body))


def _event_ids(page: dict[str, Any]) -> dict[str, Any]:
    return {"event_ids": [event["event_id"] for event in page["events"]]}
