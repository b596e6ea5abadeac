"""Record client calls as JSON lines that survive SIGKILL.

One line is written before a request and one after its response. Without the second line, the
outcome is ambiguous. Times are nanoseconds on the machine's monotonic clock.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path
from typing import Any


class Outcome(StrEnum):
    """What its caller knows of a call."""

    OK = "ok"
    REJECTED = "rejected"
    AMBIGUOUS = "ambiguous"


@dataclass(frozen=True, slots=True, kw_only=True)
class Call:
    """One call. `asked` and `told`: what was sent and answered, by verb (see client.py)."""

    client: str
    verb: str
    asked: dict[str, Any]
    sent_at: int
    status: int = 0
    told: dict[str, Any]
    answered_at: int | None = None

    @property
    def outcome(self) -> Outcome:
        """Whether it is known to have happened, known not to have, or neither."""
        return outcome_of(self.status, self.told)


def outcome_of(status: int, body: dict[str, Any]) -> Outcome:
    """Return what a response says about its request. Status 0 means that there was no response."""
    if 200 <= status < 300:
        return Outcome.OK
    unknown = status in (0, 500, 502, 504)
    if unknown or (status == 503 and body.get("type") != "/problems/overloaded"):
        return Outcome.AMBIGUOUS
    return Outcome.REJECTED


def single_steps(history: Iterable[Call]) -> Iterator[Call]:
    """Yield each call, followed by the acks and the publish that it contains."""
    for call in history:
        yield call
        if call.verb == "turn":
            yield replace(call, verb="ack", asked=call.asked["ack"])
            published = (
                {"events": call.told["publish"]} if call.outcome is Outcome.OK else call.told
            )
            yield replace(call, verb="publish", asked=call.asked["publish"], told=published)
        elif (question := call.asked.get("ask")) and call.outcome is not Outcome.REJECTED:
            name, question_id = question["correlation_id"], call.told.get("question_id")
            event = {"event_id": question_id, "recipient_id": question["recipients"][0]}
            told = {"events": [event | {"sequence_number": None}]} if question_id else call.told
            asked = {"key": name, "items": [question | {"name": name}]}
            if question_id or call.outcome is Outcome.AMBIGUOUS:
                yield replace(call, verb="publish", asked=asked, told=told)
        elif call.verb in ("settle", "claim"):
            problems = {one["event_id"]: one.get("problem") for one in call.told.get("results", ())}
            for ack in call.asked.get("ack", ()):
                problem = problems.get(ack["event_id"])
                status = problem["status"] if problem else call.status
                yield replace(call, verb="ack", asked=ack, status=status, told=problem or call.told)


class Journal:
    """Appends lines; each is one write, so that a killed process leaves whole lines but the last."""

    def __init__(self, file: Path) -> None:
        self._file = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)

    def write(self, **members: Any) -> None:
        """One line, with the instant."""
        line = json.dumps({"at": time.monotonic_ns(), **members}, separators=(",", ":"))
        os.write(self._file, line.encode() + b"\n")


def read_lines(file: Path) -> Iterator[dict[str, Any]]:
    """Yield the recorded lines, skipping a truncated last line."""
    if file.exists():
        for line in file.read_bytes().splitlines(keepends=True):
            if line.endswith(b"\n"):
                yield json.loads(line)


def calls(lines: Iterable[dict[str, Any]]) -> list[Call]:
    """Pair what was sent with what was answered; ordered by the instant of sending."""
    sent: dict[str, dict[str, Any]] = {}
    answers: dict[str, dict[str, Any]] = {}
    for line in lines:
        (answers if "status" in line else sent)[line["call"]] = line
    paired = [_call(line, answers.get(name)) for name, line in sent.items()]
    return sorted(paired, key=lambda call: call.sent_at)


def _call(sent: dict[str, Any], answer: dict[str, Any] | None) -> Call:
    return Call(
        client=sent["client"],
        verb=sent["verb"],
        asked=sent["asked"],
        sent_at=sent["at"],
        status=answer["status"] if answer else 0,
        told=answer["told"] if answer else {},
        answered_at=answer["at"] if answer else None,
    )
