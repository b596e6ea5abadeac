"""Seed a conversation with a result, a stack trace and an open event."""

from __future__ import annotations

from typing import Any

from tests.support.world import Caller, World, verbs

CORRELATION_ID = "shipment-4711"
TRACE = """Traceback (most recent call last):
  File "/srv/quotes/handler.py", line 31, in <module>
    quote(json.load(sys.stdin)["payload"])
  File "/srv/quotes/handler.py", line 18, in quote
    rate = rates[line["currency"]]
                 ~~~~^^^^^^^^^^^^
KeyError: 'currency'"""
_SHIPMENT = {
    "shipment": 4711,
    "insured": True,
    "note": "Fragile.\nDeliver before noon.",
    "lines": [{"sku": "PAL-EU", "net": 2900.5, "currency": "EUR"}, {"sku": "FUEL", "net": None}],
}


def add_conversation(world: World, tenant: str) -> str:
    """Create the conversation in the project `dispatch`. Return the ID of the event that failed."""
    admin = world.service(tenant, "provisioner", ["tenant:agents:write"])
    changed = admin.call("PATCH", "admin/projects/dispatch", json={"keep_payload_seconds": 86_400})
    assert changed.status_code == 200, changed.text
    booker, quoter = (
        world.agent(tenant, name, verbs("dispatch")) for name in ("booking-agent", "quote-agent")
    )

    def send(sender: Caller, recipient: Caller, type_: str, payload: Any, cause: str | None) -> str:
        fields = {"project": "dispatch", "correlation_id": CORRELATION_ID, "causation_id": cause}
        (event,) = sender.publish(recipient, type=type_, payload=payload, **fields)
        return str(event["event_id"])

    def settle(agent: Caller, event_id: str, verb: str, **fields: Any) -> None:
        response = agent.post(f"A/inbox/{event_id}/{verb}", {"claim_generation": 1, **fields})
        assert response.status_code == 200, response.text

    request = send(booker, quoter, "quote.requested", {"to": "Lisbon", "pallets": 12}, None)
    quoter.claim()
    question = send(quoter, booker, "quote.question", {"text": "Is it refrigerated?"}, request)
    booker.claim()
    settle(booker, question, "ack", result="No. Keep it dry, though.")
    settle(quoter, request, "ack", result={"price": 3310.5, "valid_days": 7})
    booking = send(booker, quoter, "quote.accepted", _SHIPMENT, request)
    quoter.claim()
    settle(quoter, booking, "release", **_failure())
    send(quoter, booker, "booking.delayed", {"reason": "No exchange rate"}, booking)
    return booking


def _failure() -> dict[str, Any]:
    return {"delay_seconds": 3_600, "error": {"code": "exit_1", "message": TRACE, "trace": TRACE}}
