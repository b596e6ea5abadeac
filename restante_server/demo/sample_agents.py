"""The demo's sample agents: a shop, and six agents that work for it.

This is an ordinary client program, which uses only the SDK. The demo server starts it, and writes
one line of JSON with the credentials to its standard input. It exits when that input closes.
"""

from __future__ import annotations

import json
import logging
import os
import random
import socket
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Any

from restante_agent import Agent, Client, Delivery, NotFound, Publication, RestanteError
from restante_agent.callbacks import Receiver

CONSUMER = f"{socket.gethostname()[:64]}-sample-worker"
RETRY_SECONDS = 5
FIRST_SLEEP_SECONDS = 15
SLEEP_SECONDS = 45
BUSY_SECONDS = 15 * 60
"""After this time, the shop's pauses grow by `QUIET_FACTOR`, to under 3,000 events a day."""
QUIET_FACTOR = 20

INVOICES: list[dict[str, Any]] = [
    *[{"amounts": ["19.90", "4.50"], "currency": "EUR"}] * 4,
    *[{"amounts": ["75.00"]}] * 6,
    *[{"amounts": ["1,250.00"], "currency": "USD"}] * 3,
    {"amounts": [], "currency": "EUR"},
]
REVIEW_START = """## Review

The change looks good, with **two problems**:

"""
PROBLEMS = """| File | Problem |
|---|---|
| `prices.py` | An empty list causes a division by zero. |
| `README.md` | The new option is missing. |
"""

log = logging.getLogger("sample_agents")


# A handler gets one event. Its return value is the result, and an exception fails the attempt.


def simulate_work(delivery: Delivery) -> dict[str, Any]:
    """Take a moment, as a call to a model or a mail server would."""
    time.sleep(random.uniform(0.05, 0.25))  # noqa: S311 - This is not a secret.
    return {"done": delivery.event.title or delivery.event.type}


def check_invoice_with_bugs(delivery: Delivery) -> dict[str, Any]:
    """Summarize an invoice. This first version fails on three kinds of valid invoices."""
    currency = delivery.payload["currency"]
    amounts = [float(text) for text in delivery.payload["amounts"]]
    average = sum(amounts) / len(amounts)
    return {"total": sum(amounts), "average": average, "currency": currency}


def check_invoice(delivery: Delivery) -> dict[str, Any]:
    """Summarize an invoice. This version has the fixes, so a redrive succeeds."""
    currency = delivery.payload.get("currency", "EUR")
    amounts = [float(str(item).replace(",", "")) for item in delivery.payload.get("amounts", [])]
    average = sum(amounts) / len(amounts) if amounts else None
    return {"total": sum(amounts), "average": average, "currency": currency}


def simulate_model(reply: str) -> str:
    """Take a moment, and return a fixed text in place of a model's reply."""
    time.sleep(random.uniform(0.2, 0.6))  # noqa: S311 - This is not a secret.
    return reply


def review_change(delivery: Delivery) -> dict[str, Any]:
    """Write a review in two steps, and ask a person to approve it.

    The event comes back with the answer. The steps then return their saved results.
    """
    problems = delivery.step("find problems", lambda: simulate_model(PROBLEMS))
    review = delivery.step("write review", lambda: simulate_model(REVIEW_START + problems))
    question = {"text": "Post this review?", "proposal": review}
    answer = delivery.ask("approval", "sample-questions", question)
    if answer.decision in ("accept", "edit"):
        return {"approved": True, "review": answer.value}
    return {"approved": False}


# The agents get their events in different ways.


def run_worker(client: Client, handler: Callable[[Delivery], object]) -> None:
    """Stay connected, and handle each event when it arrives."""
    Agent(client, handler, consumer=CONSUMER).run(handle_signals=False)


def run_indexer(client: Client) -> None:
    """Catch up and stay connected. This raises `InsufficientScope` until an admin grants `claim`."""
    agent = Agent(client, simulate_work, consumer=CONSUMER, stream=False)
    agent.run(until_empty=True, handle_signals=False)
    run_worker(client, simulate_work)


def run_translator(client: Client) -> None:
    """Stay offline like a closed laptop, and wake up now and then to empty the inbox."""
    time.sleep(FIRST_SLEEP_SECONDS)
    while True:
        Agent(client, simulate_work, consumer=CONSUMER).run(until_empty=True, handle_signals=False)
        time.sleep(SLEEP_SECONDS)


def run_billing(client: Client, shop: Client) -> None:
    """Give the first invoices to the handler with bugs, and then switch to the fixed handler."""
    if shop.memory.get("has-sent-invoices", default=None).value is None:
        invoices = [
            Publication(
                recipients=["sample-billing"],
                type="invoice.check",
                title=f"Check invoice {number}",
                payload=invoice,
                max_attempts=1,
            )
            for number, invoice in enumerate(INVOICES, start=1001)
        ]
        shop.publish_many(invoices, idempotency_key="invoices")
        agent = Agent(client, check_invoice_with_bugs, consumer=CONSUMER)
        agent.run(until_empty=True, handle_signals=False)
        shop.memory.put("has-sent-invoices", value=True)
    run_worker(client, check_invoice)


def serve_callback(listener: socket.socket, url: str, secret: str) -> None:
    """Answer the server's challenges, and handle the events that it posts."""
    receiver = Receiver(simulate_work, secrets=[secret])

    class Endpoint(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            content = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            body, status, headers = receiver.respond("POST", url, dict(self.headers), content)
            self.send_response_only(status)
            for name, value in {**headers, "Content-Length": str(len(body))}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

    server = ThreadingHTTPServer(listener.getsockname(), Endpoint, bind_and_activate=False)
    server.socket.close()
    server.socket = listener
    server.serve_forever()


def register_callback(client: Client, url: str, secret: str) -> None:
    """Register the URL only once, so that an admin's decision outlasts a restart."""
    callbacks = client.callbacks.list()
    for callback in callbacks:
        if callback.url != url:
            client.callbacks.delete(callback.callback_id)
    if not any(callback.url == url for callback in callbacks):
        client.callbacks.create(url, secret)


# The shop publishes the events.


@dataclass(frozen=True)
class Batch:
    """The events that the shop sends to one agent again and again."""

    recipient: str
    type: str
    title: str
    size: int
    pause_seconds: int


BATCHES = [
    Batch("sample-mailer", "email.send", "Confirm order", size=1, pause_seconds=3),
    Batch("sample-translator", "ticket.translate", "Translate ticket", size=20, pause_seconds=90),
    Batch("sample-indexer", "page.index", "Index page", size=8, pause_seconds=120),
    Batch("sample-shipping", "order.ship", "Ship order", size=6, pause_seconds=120),
    Batch("sample-reviewer", "change.review", "Review change", size=1, pause_seconds=300),
]


def run_shop(shop: Client, batch: Batch, quiet_at: float) -> None:
    """Send batches to one agent, and slow down at the monotonic time `quiet_at`."""
    while True:
        send_batch(shop, batch)
        factor = 1 if time.monotonic() < quiet_at else QUIET_FACTOR
        time.sleep(batch.pause_seconds * factor)


def send_batch(shop: Client, batch: Batch) -> None:
    """Publish a batch unless the last one is unfinished, so that no backlog grows forever."""
    last = shop.memory.get(batch.recipient, default=None).value
    if last and is_unfinished(shop, last["event_id"]):
        return
    first_number = last["number"] + 1 if last else 1001
    numbers = range(first_number, first_number + batch.size)
    publications = [
        Publication(
            recipients=[batch.recipient],
            type=batch.type,
            title=f"{batch.title} {number}",
            payload={"id": number},
        )
        for number in numbers
    ]
    # With this key, a crash before the write to memory causes no duplicates.
    sent = shop.publish_many(publications, idempotency_key=f"{batch.type}-{first_number}")
    last = {"number": numbers[-1], "event_id": sent.events[-1].event_id}
    shop.memory.put(batch.recipient, last)


def is_unfinished(shop: Client, event_id: str) -> bool:
    """Return whether an event still waits for its agent."""
    try:
        return shop.receipts.get(event_id).status in ("pending", "scheduled", "claimed")
    except NotFound:
        return False


def keep_trying(task: Callable[[], None]) -> None:
    """Run a task again while the server refuses it, for example until a scope is granted."""
    last_error = None
    while True:
        try:
            return task()
        except RestanteError as error:
            if type(error) is not type(last_error):
                log.warning("Trying again every %d seconds: %s", RETRY_SECONDS, error)
            last_error = error
            time.sleep(RETRY_SECONDS)
        except Exception:
            log.exception("The sample agents stopped because of an unexpected error.")
            os._exit(1)  # `sys.exit` would end only this thread.


def main() -> None:
    """Run each task in a thread until the standard input closes."""
    logging.basicConfig(format="%(asctime)s %(threadName)s: %(message)s")
    # The console shows failed events, and `keep_trying` logs a repeated error only once.
    logging.getLogger("restante_agent").setLevel(logging.CRITICAL)
    config = json.loads(sys.stdin.readline())
    clients = {
        name: Client(config["url"], agent["client_id"], agent["client_secret"])
        for name, agent in config["agents"].items()
    }
    listener = socket.socket(fileno=config["listener"])
    listener.settimeout(None)
    host, port = listener.getsockname()
    url, secret = f"http://{host}:{port}/shipping", config["callback_secret"]
    shop, quiet_at = clients["shop"], time.monotonic() + BUSY_SECONDS
    tasks = {
        "mailer": partial(run_worker, clients["mailer"], simulate_work),
        "translator": partial(run_translator, clients["translator"]),
        "billing": partial(run_billing, clients["billing"], shop),
        "indexer": partial(run_indexer, clients["indexer"]),
        "reviewer": partial(run_worker, clients["reviewer"], review_change),
        "receiver": partial(serve_callback, listener, url, secret),
        "shipping": partial(register_callback, clients["shipping"], url, secret),
    }
    for batch in BATCHES:
        tasks[f"shop to {batch.recipient}"] = partial(run_shop, shop, batch, quiet_at)
    for name, task in tasks.items():
        Thread(target=keep_trying, args=[task], name=name, daemon=True).start()
    sys.stdin.read()


if __name__ == "__main__":
    main()
