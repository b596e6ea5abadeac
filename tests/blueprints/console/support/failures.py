"""Let an agent fail with errors, stack traces and outages that the console must show."""

from __future__ import annotations

from typing import Any

from tests.blueprints.support.events import settle
from tests.support.world import Caller

ERROR = {"code": "provider_down", "message": "No <b>route</b> to host"}
FUNCTION = "private_function"
TRACE = f"""Traceback (most recent call last):
  File "<script>", line 7, in {FUNCTION}
KeyError: 'text'"""
OUTAGE_REASON = "<img src=x> Usage limit reached"
OUTAGE = {"reason": OUTAGE_REASON}


def release_all(agent: Caller, **fields: Any) -> list[str]:
    """Claim the available events, release them for an hour, and return their ids."""
    events = agent.claim()
    for event in events:
        settle(agent, event, "release", **{"delay_seconds": 3600} | fields)
    return [event["event_id"] for event in events]


def fail_next(agent: Caller, route: str = "release", **error: str) -> Any:
    """Claim the agent's only event, and release it with an error through `route`."""
    (event,) = agent.claim()
    error = {"code": "KeyError", "message": "'text'", "trace": TRACE} | error
    body = {"claim_generation": event["claim_generation"], "error": error, "delay_seconds": 0}
    if route == "release":
        return agent.post(f"A/inbox/{event['event_id']}/release", body)
    batch = {"release": [body | {"event_id": event["event_id"]}]}
    return agent.call("POST", f"A/inbox/{route}", json=batch, headers={"Idempotency-Key": "k"})


def report_outage(agent: Caller) -> None:
    settle(agent, agent.claim(limit=1)[0], "release", outage=OUTAGE)
