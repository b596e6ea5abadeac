"""Chaos clients for an agent: a consumer that is sometimes late and then resumes, and a cursor reader."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Any

from tests.simulations.chaos.client import RecordingClient
from tests.simulations.chaos.producer import HOT_KEYS, PROJECT, draw_publication, history_entry

LEASE_SECONDS = 1
MOST_HELD_SECONDS = 1.15
TRIES = 6
FAILED = {"code": "chaos", "message": "failed on purpose", "outcome": "failed"}


def _claimed(answer: dict[str, Any]) -> dict[str, Any]:
    return {
        "results": answer.get("results", []),
        "events": [
            {
                "event_id": event["event_id"],
                "generation": event["claim_generation"],
                "fence": event["fence"],
                "attempts": event["attempts"],
                "max_attempts": event["max_attempts"],
                "remaining_ms": event["lease_remaining_ms"],
                "answer": event.get("answer"),
                "answers": event.get("answers", {}),
                "steps": event.get("steps", {}),
            }
            for event in answer["events"]
        ],
    }


def _is_poison(event: dict[str, Any]) -> bool:
    return bool(event["type"] == "chaos.poison")


def _list_leases(events: Sequence[dict[str, Any]]) -> tuple[list[Any], list[Any]]:
    """Return the leases of events as the history records them, and as a request sends them."""
    acks = [(event["event_id"], event["claim_generation"]) for event in events]
    return (
        [{"event_id": event, "generation": generation} for event, generation in acks],
        [{"event_id": event, "claim_generation": generation} for event, generation in acks],
    )


def _seen(answer: dict[str, Any]) -> dict[str, Any]:
    return {
        "next_cursor": answer["next_cursor"],
        "numbers": [event["sequence_number"] for event in answer["events"]],
    }


class Consumer:
    """Claims and settles events. It retries unanswered requests and repeats some others."""

    def __init__(
        self, caller: RecordingClient, agent_id: str, agents: list[str], slow_share: float
    ) -> None:
        self._caller, self._draw = caller, caller.draw
        self._agent_id, self._agents, self._slow_share = agent_id, agents, slow_share
        self._path = f"/api/v1/agents/{agent_id}/inbox"
        self._old: list[tuple[str, int]] = []
        self._claim_id, self._lease_end = "", 0.0
        self._poison: list[str] = []  # The events of the claim whose handlers will fail.

    def work(self) -> None:
        """Run until killed."""
        while True:
            events = self._claim()
            while events and self._draw.random() < 0.3 and not any(map(_is_poison, events)):
                events = self._claim(acking=events)
            if len(events) > 1 and self._draw.random() < 0.4:
                self._ack_batch(events)
                continue
            while events := self._wait(events):
                if _is_poison(event := events.pop(0)):
                    events = self._fail(event, events)
                else:
                    self._one(event)

    def _wait(self, events: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """Sometimes sleep until about the end of a lease. Return the events to go on with."""
        if events and self._draw.random() < self._slow_share:
            time.sleep(self._draw.uniform(0.85, MOST_HELD_SECONDS) * LEASE_SECONDS)
        if events and time.monotonic() > self._lease_end and self._draw.random() < 0.6:
            return self._resume([event for event in events if self._draw.random() < 0.9])
        return events

    def _resume(self, events: Sequence[dict[str, Any]], **runs: Any) -> list[dict[str, Any]]:
        held, listed = _list_leases(events)
        body = {
            "resume": {
                "claim_id": self._claim_id,
                "events": listed,
                "running": self._poison,
                **runs,
            }
        }
        if self._draw.random() < 0.3:  # The machine falls asleep before the response arrives.
            self._lease("resume", {"held": held, "is_discarded": True}, body)
            time.sleep(self._draw.choice((0, LEASE_SECONDS)))
        return list(self._lease("resume", {"held": held}, body).get("events", ()))

    def _claim(self, acking: Sequence[dict[str, Any]] = ()) -> list[dict[str, Any]]:
        self._claim_id = f"{self._draw.getrandbits(96):024x}"
        body: dict[str, Any] = {
            "limit": self._draw.choice((1, 3, 6)),
            "claim_id": self._claim_id,
            "resumable": self._draw.random() < 0.7,
        }
        asked = {}
        if acking:
            asked["ack"], body["ack"] = _list_leases(acking)
        response = self._lease("claim", asked, body)
        self._poison = [e["event_id"] for e in response.get("events", ()) if _is_poison(e)]
        if response.get("spent"):  # An earlier response was lost, and its leases have lapsed.
            return self._resume([])
        if not response.get("events"):
            self._caller.pause((0, {}))
        return list(response.get("events", ()))

    def _lease(self, verb: str, asked: dict[str, Any], body: dict[str, Any]) -> dict[str, Any]:
        """Send a claim or a resumption until it succeeds. Return the response, which may be empty."""
        asked = asked | {"claim_id": self._claim_id, "lease_seconds": LEASE_SECONDS}
        body = body | {"consumer": self._caller.name, "lease_seconds": LEASE_SECONDS}
        request = ("POST", f"{self._path}/claim", body)
        self._lease_end = time.monotonic() + LEASE_SECONDS
        for _ in range(TRIES):
            status, response = self._caller.call(verb, asked, request, tell=_claimed)
            if status == 200:
                return response
            self._caller.pause((status, response))
        return {}

    def _fail(self, event: dict[str, Any], others: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """Run a handler that fails, often after its lease. Return the events to go on with."""
        if is_late := self._draw.random() < 3 * self._slow_share:
            time.sleep(MOST_HELD_SECONDS * LEASE_SECONDS)
        self._save_step(named := (event["event_id"], event["claim_generation"]))
        self._settle("release", named, error=FAILED)
        failed = [{"event_id": event["event_id"], "error": FAILED}]
        return self._resume(others, failed=failed) if is_late else others

    def _one(self, event: dict[str, Any]) -> None:
        named = event["event_id"], event["claim_generation"]
        if self._draw.random() < 0.1:  # Try an earlier and an unissued generation during the lease.
            for generation in filter(None, (named[1] - 1, named[1] + 1000)):
                self._settle("ack", (named[0], generation), tries=1)
        while self._draw.random() < 0.25:
            self._save_step(named)
        chance = self._draw.random()
        if chance > 0.97:
            self._settle("renew", named, lease_seconds=LEASE_SECONDS)
        if chance > 0.9:
            verb = self._draw.choice(("release", "release", "reject"))
            more = {"reason": "on purpose"} if verb == "reject" else {}
            self._settle(verb, named, **more)
        elif chance < 0.15 and event["type"] == "chaos.mail":
            self._turn(named)
        elif chance < 0.25:
            self._ask(named)
        else:
            self._settle("ack", named)
        self._again(named)

    def _save_step(self, named: tuple[str, int]) -> None:
        """Save a step with a unique result. Its name may be taken, and its generation may be stale."""
        event, generation = named[0], max(1, named[1] - (self._draw.random() < 0.1))
        step = {"name": self._draw.choice("abc"), "result": f"{self._draw.getrandbits(64):x}"}
        body = {"claim_generation": generation, "step": step}
        asked = {"event_id": event, "generation": generation, **step}
        self._send("step", asked, ("POST", f"{self._path}/{event}/renew", body))

    def _ack_batch(self, events: list[dict[str, Any]]) -> None:
        asked, body = _list_leases(events)
        self._send("settle", {"ack": asked}, ("POST", f"{self._path}/settle", {"ack": body}))

    def _turn(self, named: tuple[str, int]) -> None:
        """Acknowledge an event, publish a reply and write memory in one transaction."""
        event, generation = named
        name = f"reply-{event}-{generation}"
        recipients = self._draw.sample(self._agents, self._draw.randint(1, len(self._agents)))
        reply = draw_publication(name, recipients, self._draw.randrange(HOT_KEYS), self._draw)
        reply |= {"type": "chaos.reply", "report": ["cancelled", "expired"]}
        if "supersedes_key" in reply:  # The checker treats a supersede key as global.
            reply["supersedes_key"] += self._agent_id
        body = {
            "ack": [{"event_id": event, "claim_generation": generation}],
            "memory": [{"project": PROJECT, "key": "last", "value": name}],
            "publish": [reply],
        }
        asked = {
            "agent_id": self._agent_id,
            "ack": {"event_id": event, "generation": generation},
            "publish": history_entry(name, [reply]),
        }
        if self._send("turn", asked, ("POST", f"{self._path}/turn", body), key=name) == 429:
            self._settle("ack", named)  # A recipient's inbox is full.

    def _ask(self, named: tuple[str, int]) -> None:
        """Let an event wait for any agent, whose handler may ask in turn."""
        name = "question-{}-{}".format(*named)
        question = draw_publication(name, [self._draw.choice(self._agents)], 0, self._draw)
        question.pop("supersedes_key", None)
        question.pop("ordering_key", None)
        # If it equaled the event's earlier question without a name, it would take that answer.
        question["payload"] = {"text": name}
        if label := self._draw.choice((None, "x", "x", "y")):
            question["name"] = label
        # After a lapse on its last attempt, the asker waits a day for the holder to resume.
        if question["max_attempts"] <= 2:
            question.setdefault("expires_in_seconds", 5)
        for _ in range(self._draw.choice((1, 1, 2))):
            self._settle("release", named, ask=question)

    def _again(self, named: tuple[str, int]) -> None:
        """Sometimes send a late, duplicate or wrong-generation ack."""
        self._old = [*self._old[-10:], named]
        if self._draw.random() < 0.15:
            event, generation = self._draw.choice(self._old)
            off = self._draw.choice((0, 0, -1, 1000))
            self._settle("ack", (event, max(1, generation + off)), tries=1)

    def _settle(self, verb: str, named: tuple[str, int], tries: int = TRIES, **more: Any) -> None:
        event, generation = named
        request = ("POST", f"{self._path}/{event}/{verb}", {"claim_generation": generation, **more})
        asked = {"event_id": event, "generation": generation, **more}
        self._send(verb, asked, request, tries=tries)

    def _send(
        self,
        verb: str,
        asked: dict[str, Any],
        request: tuple[str, str, Any],
        *,
        tries: int = TRIES,
        key: str | None = None,
    ) -> int:
        """Send a request until it gets a definite response, and return the last status."""
        status = 0
        for _ in range(tries):
            status, _ = answer = self._caller.call(verb, asked, request, key=key)
            if status in (200, 404, 409, 429):
                break
            self._caller.pause(answer)
        return status


class Reader:
    """Reads an inbox page by page, and sometimes restarts from the oldest cursor."""

    def __init__(self, caller: RecordingClient, agent_id: str) -> None:
        self._caller, self._draw, self._agent_id = caller, caller.draw, agent_id
        self._path = f"/api/v1/agents/{agent_id}/inbox"

    def work(self) -> None:
        """Run until killed."""
        cursor = oldest = 0
        while True:
            limit = self._draw.choice((3, 20))
            path = f"{self._path}?after_cursor={cursor}&limit={limit}"
            status, told = self._caller.call(
                "read", {"after": cursor}, ("GET", path, None), tell=_seen
            )
            if status == 200:
                at_end = cursor == told["next_cursor"]
                cursor = oldest if at_end and self._draw.random() < 0.3 else told["next_cursor"]
            elif status == 410:
                cursor = oldest = told["oldest_cursor"]
            if status == 200 and self._draw.random() < 0.01:
                body = {"through_cursor": told["next_cursor"]}
                asked = {"agent_id": self._agent_id, **body}
                self._caller.call("commit", asked, ("POST", f"{self._path}/commit", body))
            self._caller.pause((status, told))
