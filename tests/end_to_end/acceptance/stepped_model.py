"""A model whose requests the test answers one by one, so that a fault comes at an exact point."""

from __future__ import annotations

import re
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import NamedTuple
from uuid import uuid4

from tests.support.scripted_model import Json, Model, Reply
from tests.support.waiting import wait_until

PATIENCE_SECONDS = 180.0


class Push(NamedTuple):
    """One webhook. The model recognizes it by its title."""

    pull_request: int
    number: int

    @property
    def title(self) -> str:
        return f"Pull request {self.pull_request}, push {self.number}."


@dataclass
class ModelCall:
    """A request that waits for its reply. `push` is the latest one in its conversation."""

    push: Push
    text: str = field(repr=False)
    reply: Future[Reply] = field(default_factory=Future)


@dataclass(kw_only=True)
class SteppedModel(Model):
    """Holds each request until the test replies. `reviews` has the calls that got a review."""

    reviews: dict[Push, ModelCall] = field(default_factory=dict)
    _calls: list[ModelCall] = field(default_factory=list)

    def reply(self, request: Json, outputs: list[str]) -> Reply:
        titles = re.findall(r"Pull request (\d+), push (\d+)\.", text := str(request))
        call = ModelCall(Push(*map(int, titles[-1])), text)
        self._calls.append(call)
        return call.reply.result()

    def peek_call(self) -> ModelCall:
        """Wait for a request, and leave it as the next one to take."""
        wait_until(lambda: self._calls, "a request to the model", timeout_seconds=PATIENCE_SECONDS)
        return self._calls[0]

    def take_call(self) -> ModelCall:
        self.peek_call()
        return self._calls.pop(0)

    def reply_next(self, reply: Reply) -> Push:
        call = self.take_call()
        call.reply.set_result(reply)
        return call.push

    def review(self, call: ModelCall) -> None:
        """Answer with a text that no other call gets."""
        assert call.push not in self.reviews, f"{call.push} was reviewed twice."
        self.reviews[call.push] = call
        call.reply.set_result(f"Review {uuid4()}")

    def review_until(self, total: int) -> None:
        while len(self.reviews) < total:
            self.review(self.take_call())
