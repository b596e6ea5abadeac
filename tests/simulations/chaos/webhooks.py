"""The webhooks of a chaos run, and a TLS receiver that records their deliveries in the history."""

from __future__ import annotations

import json
import random
import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from itertools import count
from pathlib import Path
from typing import Any

import trustme
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.audit.entries import IN_PROCESS
from restante.callbacks.access import load_active_agents
from restante.callbacks.callbacks import CallbackTransition
from restante.callbacks.registration import manage
from restante.egress.policy import Policy, parse_allowlist
from restante.ids import Prefix, encode_id
from restante.models.callbacks import Callback
from restante.models.inbox import InboxEvent
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from tests.blueprints.support.callbacks import right
from tests.restante.callbacks.fakes import Hooks
from tests.restante.egress.servers import read_request
from tests.simulations.chaos.history import Journal
from tests.simulations.chaos.producer import BAD_WEBHOOK_TYPE
from tests.simulations.chaos.storage import Storage
from tests.support.ports import free_port

HOST = "localhost"
REFUSED_SHARE = 0.03


class Receiver:
    """Accepts most deliveries, and refuses some with 429. Bad events always get 500.

    Attributes:
        intercept: Called with the sender's port. If it returns true, the delivery gets no response.
        settings: The settings that let a server deliver to this receiver.
    """

    def __init__(self, folder: Path, seed: int) -> None:
        self.port = free_port()
        self.intercept: Callable[[int], bool] = lambda _: False
        self.settings = {
            "RESTANTE_EGRESS_ALLOW": f"{HOST}:{self.port}",
            "RESTANTE_EGRESS_CA_FILE": str(folder / "ca.pem"),
        }
        authority = trustme.CA()
        authority.cert_pem.write_to_path(folder / "ca.pem")
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        authority.issue_cert(HOST).configure_cert(self._context)
        self._journal, self._calls = Journal(folder / "receiver-0.jsonl"), count()
        self._draw = random.Random(seed)
        self.start()

    def start(self) -> None:
        """Accept connections."""
        self._listener = socket.create_server((HOST, self.port))
        threading.Thread(target=self._accept, args=(self._listener,), daemon=True).start()

    def kill(self) -> None:
        """Stop listening, and leave the deliveries in progress without a response."""
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def record(self, verb: str, **asked: Any) -> str:
        """Add a call to the history, and return its name."""
        call = f"receiver/{next(self._calls)}"
        self._journal.write(call=call, client="receiver", verb=verb, asked=asked)
        return call

    def _accept(self, listener: socket.socket) -> None:
        with suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=listener.accept(), daemon=True).start()

    def _serve(self, plain: socket.socket, sender: tuple[str, int]) -> None:
        plain.settimeout(15)
        # A server that is killed or loses its lease leaves an incomplete request.
        with (
            suppress(OSError, ValueError),
            self._context.wrap_socket(plain, server_side=True) as connection,
        ):
            head, _, body = read_request(connection).partition(b"\r\n\r\n")
            event = json.loads(body)
            if event["type"] == "callback_challenge":
                connection.sendall(right()(event))
                return
            is_bad = event["type"] == BAD_WEBHOOK_TYPE
            request_line, *lines = head.decode().split("\r\n")
            call = self.record(
                "delivery",
                event_id=event["event_id"],
                generation=event["claim_generation"],
                is_bad=is_bad,
                attempts=event["attempts"],
                webhook_id=dict(line.lower().split(": ", 1) for line in lines).get("webhook-id"),
                url=f"https://{HOST}:{self.port}{request_line.split()[1]}",
            )
            if self.intercept(sender[1]) or self._listener.fileno() < 0:
                return
            status = 429 if self._draw.random() < REFUSED_SHARE else 200
            status = 500 if is_bad else status
            self._journal.write(call=call, status=status, told={})
            connection.sendall(b"HTTP/1.1 %d -\r\nContent-Length: 0\r\n\r\n" % status)


class Webhooks:
    """Registers and ends webhooks directly in the database. `active` has them by agent ID."""

    def __init__(self, storage: Storage, receiver: Receiver, clock_offset: timedelta) -> None:
        self.receiver = receiver
        self.active: dict[bytes, Callback] = {}
        self._storage, self._clock_offset, self._paths = storage, clock_offset, count()

    def register(self, agent_id: bytes) -> None:
        """Give an agent an approved webhook with a new URL."""
        with self._connect() as hooks:
            run = hooks.database.run
            agent = run(lambda s: load_active_agents(s, [agent_id]))[agent_id]
            url = f"https://{HOST}:{self.receiver.port}/{next(self._paths)}"
            self.active[agent_id] = hooks.active(agent, url=url, timeout_seconds=3)

    def end(self, agent_id: bytes, step: CallbackTransition) -> None:
        """Remove or reject an agent's webhook, and record the claims that may still be delivered."""
        webhook = self.active[agent_id]
        claimed = select(InboxEvent.event_id, InboxEvent.claim_generation).where(
            InboxEvent.recipient_id == agent_id
        )

        def apply(session: Session) -> dict[str, int]:
            if step is CallbackTransition.REMOVE:
                agent = load_active_agents(session, [agent_id])[agent_id]
                manage.remove(session, agent, webhook.id, audit=IN_PROCESS)
            else:
                hooks.decide_in(session, webhook, step)
            return {encode_id(Prefix.EVENT, row[0]): row[1] for row in session.execute(claimed)}

        with self._connect() as hooks:
            generations = hooks.database.run(apply)
        self.receiver.record("end_webhook", url=webhook.url, generations=generations)

    @contextmanager
    def _connect(self) -> Iterator[Hooks]:
        """Connect to the current primary. A fake receiver answers the challenges."""
        engine = make_engine(self._storage.url)
        policy = Policy(allowlist=parse_allowlist(self.receiver.settings["RESTANTE_EGRESS_ALLOW"]))
        try:
            yield Hooks(Database(engine, clock_offset=self._clock_offset), policy=policy)
        finally:
            engine.dispose()
