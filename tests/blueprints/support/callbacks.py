"""Fake webhook receivers, and helpers to register callbacks with them."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Any

from restante.auth.server_keys import ServerKeys
from restante.callbacks.delivery.dispatcher import Dispatcher
from restante.callbacks.delivery.sender import Sender
from restante.callbacks.registration.challenger import Challenger
from restante.callbacks.secrets import CallbackSecrets, compute_challenge_response
from restante.egress.addresses import Address
from restante.egress.client import Egress
from restante.egress.connection import Certificate, Connection, Deadline
from restante.egress.errors import CallFailed, FailureCause
from restante.egress.policy import Policy
from restante.egress.url import Target
from restante.models.auth import KeyPurpose
from restante.notifications.hub import Hub
from restante.storage.transaction import Database
from tests.restante.egress.canned import PUBLIC, FakeResolver
from tests.support.approvals import build_approval
from tests.support.clock import FakeClock
from tests.support.serving import SECRET_KEY
from tests.support.world import Caller, World

SECRET = "whsec_C2FVsBQIhrscChlQIMV+b5sSYYsooboDXR5Cd5rDEPg="
URL = "https://hooks.example.com/restante"
DEFAULT_TERMS = {"url": URL, "mode": "deliver", "projects": None}
Answering = Callable[[dict[str, Any]], bytes]


def http(body: bytes, *, status: int = 200, fields: str = "") -> bytes:
    """Build a raw HTTP response."""
    return f"HTTP/1.1 {status} X\r\n{fields}Content-Length: {len(body)}\r\n\r\n".encode() + body


def right(secret: str = SECRET) -> Answering:
    """Return a responder that answers challenges with the given secret."""
    return lambda told: http(
        json.dumps(
            {"challenge_response": compute_challenge_response(secret, told["challenge"])}
        ).encode()
    )


def deliveries_get(response: bytes) -> Answering:
    """Return a responder that passes challenges, and gives every other request this response."""
    return lambda body: right()(body) if "challenge" in body else response


@dataclass
class WebhookReceiver:
    """A fake receiver that records the addresses and requests it gets."""

    answering: Answering = field(default_factory=right)
    addresses: list[str] = field(default_factory=list)
    requests: list[bytes] = field(default_factory=list)
    dialled: Callable[[], Any] | None = None
    failing: FailureCause | None = None

    def __call__(self, address: Address, target: Target, deadline: Deadline) -> Connection:
        self.addresses.append(str(address))
        if self.dialled is not None:
            self.dialled()
        if self.failing is not None:
            raise CallFailed(self.failing, "as it was told")
        return _FakeConnection(self)

    @property
    def bodies(self) -> list[dict[str, Any]]:
        return [json.loads(sent.partition(b"\r\n\r\n")[2]) for sent in self.requests]


class _FakeConnection:
    certificate = Certificate(("hooks.example.com", "alt.example.com"), datetime(2031, 5, 1))

    def __init__(self, receiver: WebhookReceiver) -> None:
        self._receiver = receiver
        self._sent = b""
        self._answer: bytes | None = None

    def send(self, data: bytes) -> None:
        self._sent += data

    def receive(self) -> bytes:
        if self._answer is None:
            self._receiver.requests.append(self._sent)
            told = json.loads(self._sent.partition(b"\r\n\r\n")[2])
            self._answer = self._receiver.answering(told)
        piece, self._answer = self._answer[:16384], self._answer[16384:]
        return piece

    def is_idle(self) -> bool:
        return False

    def was_reset(self, wait_seconds: float) -> bool:
        return False

    def close(self) -> None:
        pass


@dataclass
class FakeReceiver:
    """The fake network: DNS, a receiver, a frozen clock and the recorded sleeps."""

    world: World
    receiver: WebhookReceiver
    names: FakeResolver
    clock: FakeClock
    waited: list[float]


def call_out_to(
    world: World,
    receiver: WebhookReceiver | None = None,
    *,
    answers: Sequence[Sequence[str]] = ((PUBLIC,),),
    error: str | None = None,
    policy: Policy | None = None,
) -> FakeReceiver:
    """Route the application's outgoing requests to a fake receiver."""
    outside = FakeReceiver(
        world, receiver or WebhookReceiver(), FakeResolver(answers, error=error), FakeClock(), []
    )
    state = world.state
    egress = Egress(
        policy or state.settings.egress_policy,
        resolver=outside.names,
        connect=outside.receiver,
        before_wait=state.egress.before_wait,
        clock=outside.clock,
    )
    challenger = Challenger(
        state.database,
        egress,
        CallbackSecrets([SECRET_KEY]),
        sleep=outside.waited.append,
        clock=outside.clock,
    )
    world.app.extensions["restante"] = replace(state, challenger=challenger)
    return outside


def register(agent: Caller, gateway_headers: Any = None, **overrides: Any) -> Any:
    """Register a callback and return the response."""
    headers = overrides.pop("headers", {})
    body = {"url": URL, "secret": SECRET, "mode": "deliver", **overrides}
    if gateway_headers is not None:
        body["headers"] = gateway_headers
    return agent.post("A/callbacks", body, headers=headers)


def registered(agent: Caller, **overrides: Any) -> str:
    """Register a callback that passes its challenge, and return its id."""
    response = register(agent, **overrides)
    assert response.status_code == 201, response.text
    callback_id: str = response.json["callback_id"]
    return callback_id


def decided(admin: Caller, callback_id: str, step: str) -> Any:
    """Apply an admin action to a callback as it is now, and return the response."""
    path, body = f"admin/callbacks/{callback_id}", {"reason": "agreed"}
    if step in ("approve", "resume"):
        read = admin.get(path)
        body = build_approval(read.json if read.status_code == 200 else DEFAULT_TERMS)
    return admin.post(f"{path}/{step}", body)


def make_dispatcher(database: Database, egress: Egress, hub: Hub | None = None) -> Dispatcher:
    """Return a dispatcher that runs its loops and their requests in turn, in the caller's thread."""
    keys = ServerKeys([SECRET_KEY], KeyPurpose.WEBHOOK)
    sender = Sender(database, egress, CallbackSecrets([SECRET_KEY]), keys)
    return Dispatcher(sender, hub or Hub(), lambda task: task())


def dispatch_once(dispatcher: Dispatcher) -> int:
    """Send everything that is due, and return the number of deliveries."""
    dispatcher.poll()
    return sum(loop.sent for loop in dispatcher.dispatch())


def deliver_once(fake_receiver: FakeReceiver) -> int:
    """Run `dispatch_once` for an application."""
    state = fake_receiver.world.state
    return dispatch_once(make_dispatcher(state.database, state.challenger.egress))
