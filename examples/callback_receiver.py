"""Receive events at a callback URL, with the secret in RESTANTE_CALLBACK_SECRET.

Run it with `flask --app examples/callback_receiver run --port 8001`.
"""

from flask import Flask, request
from flask.typing import ResponseReturnValue

from restante_agent import Delivery
from restante_agent.callbacks import Receiver


def handle(delivery: Delivery) -> dict[str, bool]:
    print(f"Received {delivery.event.event_id} {delivery.event.payload}", flush=True)
    return {"received": True}  # The publisher can read this result.


app = Flask(__name__)
receiver = Receiver(handle)


@app.post("/hook")
def hook() -> ResponseReturnValue:
    return receiver.handle_flask(request)
