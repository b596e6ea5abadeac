"""The handler of every Python worker and receiver in the scenarios."""

import os
from urllib.request import urlopen

from restante_agent import Ask, Delivery, Outage


def handle(delivery: Delivery) -> object:
    if "ask" in delivery.payload and delivery.answer is None:
        delivery.report({"step": "asking"})
        return Ask(delivery.payload["ask"], {"text": "Continue?"})
    with urlopen(f"{os.environ['SERVICE_URL']}/{delivery.event.sequence_number}") as call:
        response = call.read().decode()
    if response in ("down", "limited"):
        raise Outage(response)
    if response != "ok":
        raise KeyError(response)
    return delivery.answer.result if delivery.answer else 404  # A result, and not an HTTP status.
