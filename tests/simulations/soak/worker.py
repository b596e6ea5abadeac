"""The Python worker of the soak test. `worker.mjs` does the same in JavaScript."""

from __future__ import annotations

import logging
from functools import partial

from restante_agent import Agent, Client, Delivery, Outage, Publication, Reject, Release, Turn


def handle(client: Client, delivery: Delivery) -> object:
    """Do what the event's type says. A failure happens only on the first delivery."""
    event, is_first = delivery.event, delivery.generation == 1
    match event.type:
        case "fail" if event.attempts == 1:
            raise RuntimeError("planned failure")
        case "outage" if is_first:
            raise Outage("planned outage", seconds=1)
        case "release" if is_first:
            return Release(delay_seconds=1)
        case "reject" if not (event.redriven or event.payload.get("fixed")):
            return Reject("planned rejection")
        case "slow":
            delivery.report({"step": 1})
            delivery.wait_stopped(15)
        case "delegate":
            return client.ask("javascript", {}, type="echo", project="main")
        case "turn":
            note = Publication(recipients=["offline"], project="main", type="note", payload={})
            return Turn(ack={"done": True}, publish=[note], memory={"last": event.event_id})
    return {"done": True}


def main() -> None:
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s")
    with Client(sign=True) as client:
        Agent(client, partial(handle, client), concurrency=4, lease_seconds=30).run()


if __name__ == "__main__":
    main()
