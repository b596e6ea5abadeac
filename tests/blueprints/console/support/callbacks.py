"""Set up an agent that may register callbacks and an admin who reviews them."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta
from functools import cached_property
from typing import Any

from sqlalchemy import insert, select, update
from sqlalchemy.orm import Session

from restante.callbacks.delivery.attempt_log import build_attempt
from restante.callbacks.delivery.excerpts import store_excerpt
from restante.callbacks.delivery.reply import Reply
from restante.callbacks.delivery.rules import decide
from restante.ids import Prefix, decode_id, encode_id, new_id
from restante.models.callbacks import Callback, CallbackAttempt
from restante.models.members import Role
from restante.storage.clock import database_now
from tests.blueprints.console.support.browser import Browser, signed_in
from tests.blueprints.console.support.html_checks import check_markup, check_style_size
from tests.blueprints.support.callbacks import (
    FakeReceiver,
    call_out_to,
    deliveries_get,
    http,
    registered,
)
from tests.support.world import Caller, World, verbs


@dataclass
class CallbackSetup:
    """An agent, an admin's browser and a fake callback receiver."""

    world: World
    agent: Caller
    admin: Browser
    outside: FakeReceiver

    @cached_property
    def producer(self) -> Caller:
        return self.world.agent("acme", "producer", verbs("main", "publish"))

    def page(self, callback_id: str) -> str:
        assert self.admin.get(f"/callbacks/{callback_id}").status_code == 200
        check_markup(self.admin.page)
        check_style_size(self.admin.page)
        return str(self.admin.page.text)

    def does(self, callback_id: str, step: str, audit_reason: str = "agreed") -> Any:
        """Submit a callback action as the admin and return the response."""
        form = self.admin.open_form(f"/callbacks/{callback_id}") | {"audit_reason": audit_reason}
        return self.admin.post(f"/callbacks/{callback_id}/{step}", form)

    def approve_new(self, **config: Any) -> str:
        """Register and approve a callback, and return its ID."""
        callback_id = registered(self.agent, **config)
        assert self.does(callback_id, "approve").status_code == 303
        return callback_id

    def publish(self, **fields: Any) -> str:
        """Publish an event to the agent, and return its ID."""
        return str(self.producer.publish(self.agent, **fields)[0]["event_id"])

    def respond_with(self, status: int, body: bytes = b"") -> None:
        """Set the receiver's response. A failure asks for a retry in 150 seconds.

        With 502, the endpoint also fails challenges.
        """
        response = http(body, status=status, fields="Retry-After: 150\r\n")
        self.outside.receiver.answering = (
            (lambda _: response) if status == 502 else deliveries_get(response)
        )

    def fail_all_with(self, status: int) -> None:
        """Make the receiver answer every request with this status, also challenges."""
        self.outside.receiver.answering = lambda _: http(b"", status=status)

    def open_latest_attempt(self, callback_id: str) -> str:
        """Open the page of the newest attempt as the admin, and return its path."""
        self.page(callback_id)
        path = self.admin.page.one("section", id="attempts").all("a")[0].attributes["href"]
        assert self.admin.get(path).status_code == 200
        check_markup(self.admin.page)
        return path

    def row(self, callback_id: str) -> Any:
        raw = decode_id(Prefix.CALLBACK, callback_id)
        query = select(Callback.__table__).where(Callback.callback_id == raw)
        return self.world.state.database.run(lambda s: s.execute(query).one())


def make_callback_setup(world: World) -> CallbackSetup:
    """Create the setup in the tenant acme, with no callback registered."""
    agent = world.agent("acme", "classifier", verbs("main", "read", "claim", "callback"))
    outside = call_out_to(world)
    return CallbackSetup(world, agent, signed_in(world, role=Role.TENANT_ADMIN), outside)


def add_attempts(world: World, callback_id: str, *statuses: int, event_id: str = "") -> str:
    """Give an active callback one past attempt per HTTP status, and return the last one's ID.

    If the last attempts failed, the callback waits 15 minutes for its next retry.
    """
    raw, raw_event = decode_id(Prefix.CALLBACK, callback_id), decode_id(Prefix.EVENT, event_id)
    assert raw is not None

    def add(session: Session) -> str:
        now = database_now(session)
        start = now - timedelta(seconds=47 * len(statuses))
        values: dict[str, Any] = dict.fromkeys(
            ("created_at", "challenged_at", "approved_at"), start
        )
        for number, status in enumerate(statuses, 1):
            attempt_id, at = new_id(), start + timedelta(seconds=47 * number)
            headers = {"Content-Type": "application/json", "webhook-id": event_id or callback_id}
            headers |= {"webhook-signature": "v1,c2lnbmF0dXJl"}
            reply = Reply(status, 0.04 + number % 7 / 90, request_headers=headers)
            outcome = decide(reply, send_challenge=lambda: False).outcome
            if outcome.is_success:
                values |= {"failures": 0, "failing_since": None, "circuit": "closed"}
                values |= {"delivered_at": at, "due_at": now}
            else:
                values |= {"failures": values.get("failures", 0) + 1, "circuit": "open"}
                values |= {"failing_since": values.get("failing_since") or at}
                values |= {"due_at": at + timedelta(minutes=15)}
                store_excerpt(session, attempt_id, raw, b"<h1>Bad Gateway</h1>", event_id=raw_event)
            next_at = None if outcome.is_success else values["due_at"]
            values["retry_at"] = next_at
            row = build_attempt(attempt_id, raw, reply, outcome, at)
            session.execute(
                insert(CallbackAttempt).values(
                    **row, attempt=1, event_id=raw_event, next_at=next_at
                )
            )
        session.execute(update(Callback).filter_by(callback_id=raw).values(values))
        return encode_id(Prefix.ATTEMPT, attempt_id)

    return world.state.database.run(add)
