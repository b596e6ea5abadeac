"""A producer that sends bursts of concurrent publishes, and cancels some of its events.

All producers draw from the same few keys, so their requests conflict. The requests of a round are
derived from the seed and the round's number, so a producer that was killed can send them again.
"""

from __future__ import annotations

import random
import time
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import count
from typing import Any

from tests.simulations.chaos.client import Answer, RecordingClient
from tests.simulations.chaos.history import Call, Outcome, outcome_of

PROJECT = "chaos"
PATH = "/api/v1/events"
HOT_KEYS = 4
SUPERSEDE_KEYS = 2
REMEMBERED_REQUESTS = 20
BACKLOG = 150
"""A producer pauses while an inbox has more pending events than this."""
BAD_WEBHOOK_TYPE = "chaos.bad_webhook"
BAD_WEBHOOK_ATTEMPTS = 3
"""No other event has this `max_attempts`."""
BAD_WEBHOOK_INTERVAL = 15

Publication = dict[str, Any]


@dataclass(frozen=True, slots=True)
class PublishRequest:
    """A publish. Without an `Idempotency-Key` header it is only retried after a definite refusal."""

    name: str
    events: list[Publication]
    has_header: bool


def draw_publication(
    name: str, recipients: list[str], number: int, draw: random.Random
) -> Publication:
    """Return a publication with a random mix of options.

    Args:
        name: Its correlation id, by which the checker recognises it.
        recipients: Agent ids.
        number: The round. Publications of one round choose from the same ordering keys.
        draw: The source of randomness.

    """
    poison = draw.random() < 0.03
    publication: Publication = {
        "recipients": recipients,
        "project": PROJECT,
        "type": "chaos.poison" if poison else "chaos.mail",
        "payload": {"text": "für später " * draw.randrange(20)},
        "priority": draw.choice((0, 0, 0, 10)),
        "correlation_id": name,
        "max_attempts": 2 if poison else draw.choice((1, 50, 50, 50)),
        "backoff": {"base_seconds": 0, "max_seconds": 0},
    }
    hot_key = f"hot-{number % HOT_KEYS}"
    options = (
        (0.8, "ordering_key", draw.choice((hot_key, hot_key, f"new-{number}", name, name))),
        (0.1, "supersedes_key", f"state-{draw.randrange(SUPERSEDE_KEYS)}"),
        (0.07, "delay_seconds", draw.random()),
        (0.05, "expires_in_seconds", draw.uniform(0.05, 2)),
    )
    return publication | {
        field: value for chance, field, value in options if draw.random() < chance
    }


def draw_request(seed: int, sender: str, number: int, agents: list[str]) -> PublishRequest:
    """Return the request that `sender` makes in round `number`."""
    name = f"{sender}-{number}"
    draw = random.Random(f"{seed} {name}")
    # Requests for one and the same inbox are the ones that share a transaction and conflict in it.
    fans_out = draw.random() < 0.25
    events = [
        draw_publication(
            f"{name}-{index}",
            draw.sample(agents, draw.randint(1, len(agents)))
            if fans_out
            else [agents[number % len(agents)]],
            number,
            draw,
        )
        for index in range(draw.choice((1, 2, 3, 4)))
    ]
    if draw.random() < 0.2:
        events.insert(draw.randint(0, len(events)), _shared_publication(seed, number, agents))
    return PublishRequest(name, events, has_header=draw.random() < 0.5)


def draw_webhook_request(seed: int, sender: str, number: int, agents: list[str]) -> PublishRequest:
    """Return a request with one event for a callback. A few of these events always get 500."""
    name = f"{sender}-{number}"
    is_bad = number % BAD_WEBHOOK_INTERVAL == 1
    publication = {
        "recipients": [random.Random(f"{seed} {name}").choice(agents)],
        "project": PROJECT,
        "type": BAD_WEBHOOK_TYPE if is_bad else "chaos.webhook",
        "payload": {},
        "correlation_id": name,
        "max_attempts": BAD_WEBHOOK_ATTEMPTS if is_bad else 100,
        "backoff": {"base_seconds": 0, "max_seconds": 0},
    }
    return PublishRequest(name, [publication], has_header=True)


def _shared_publication(seed: int, number: int, agents: list[str]) -> Publication:
    """Return a publication that any sender may send in this round, under one idempotency key."""
    name = f"shared-{number}"
    draw = random.Random(f"{seed} {name}")
    recipients = draw.sample(agents, draw.randint(1, len(agents)))
    return draw_publication(name, recipients, number, draw) | {"idempotency_key": name}


def history_entry(key: str, events: Sequence[Publication]) -> dict[str, Any]:
    """Return what the history records about a publish request."""
    checked = ("recipients", "supersedes_key", "idempotency_key", "expires_in_seconds", "report")
    items = [
        {"name": one["correlation_id"], **{field: one[field] for field in checked if field in one}}
        for one in events
    ]
    return {"key": key, "items": items}


class Sender:
    """One connection of a producer."""

    def __init__(
        self,
        caller: RecordingClient,
        seed: int,
        agents: list[str],
        draw: Callable[..., PublishRequest] = draw_request,
    ) -> None:
        self._draw_request = draw
        self._caller, self._seed, self._agents = caller, seed, agents
        self._sent: deque[tuple[PublishRequest, list[str]]] = deque(maxlen=REMEMBERED_REQUESTS)

    def send_round(self, number: int, *, may_have_been_sent: bool) -> int:
        """Send this round's request and return the largest backlog that the response reports."""
        request = self._draw_request(self._seed, self._caller.name, number, self._agents)
        if may_have_been_sent and not request.has_header:
            return 0
        events = self._publish(request)
        if events:
            self._sent.append((request, [event["event_id"] for event in events]))
            self._revisit()
        return max((event["presence"]["pending"] for event in events), default=0)

    def _publish(self, request: PublishRequest) -> list[dict[str, Any]]:
        while True:
            status, body = answer = self._send(request)
            if status == 201:
                return list(body["events"])
            if 400 <= status < 500 and status not in (401, 409, 429):
                raise AssertionError(f"Request {request.name} got an unexpected response: {answer}")
            if not request.has_header and outcome_of(status, body) is Outcome.AMBIGUOUS:
                return []
            self._caller.pause(answer)

    def _send(self, request: PublishRequest) -> Answer:
        return self._caller.call(
            "publish",
            history_entry(request.name, request.events),
            ("POST", PATH, {"events": request.events}),
            key=request.name if request.has_header else None,
        )

    def _revisit(self) -> None:
        """Sometimes repeat an earlier request on a new connection, or cancel a recent event."""
        draw = self._caller.draw
        request, _ = draw.choice(self._sent)
        if request.has_header and draw.random() < 0.2:
            self._caller.hang_up()
            self._send(request)
        if draw.random() < 0.1:
            event_id = draw.choice(self._sent[-1][1])
            cancel = ("POST", f"{PATH}/{event_id}/cancel", {"reason": "on purpose"})
            self._caller.call("cancel", {"event_id": event_id}, cancel)


def last_round(history: Sequence[Call]) -> int | None:
    """Return the last round of which the history has a request, or None."""
    names = (call.asked["key"] for call in history if call.verb == "publish")
    return max((int(name.rpartition("-")[2]) for name in names), default=None)


def produce(
    senders: Sequence[Sender], interrupted: int | None, gap_seconds: float, stop: Callable[[], bool]
) -> None:
    """Send rounds of simultaneous requests until `stop` returns true.

    Args:
        senders: Each sends one request per round.
        interrupted: The round in which this producer was killed, or None at its first start.
        gap_seconds: The longest pause between two rounds.
        stop: Asked after each round.

    """
    with ThreadPoolExecutor(len(senders)) as pool:
        for number in count(interrupted or 0):
            sending = [
                pool.submit(sender.send_round, number, may_have_been_sent=number == interrupted)
                for sender in senders
            ]
            backlog = max(future.result() for future in sending)
            if stop():
                return
            time.sleep(random.uniform(0, gap_seconds) + (1 if backlog > BACKLOG else 0))
