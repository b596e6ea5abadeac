"""Read the handler's outcome from an endpoint's response, so that a receiver needs no credentials.

The header `Restante-Outcome` is `ack`, `release`, `reject` or `outage`. The body then has the fields
of the matching API request. Questions and turns need more scopes, so they use the API.
"""

from __future__ import annotations

from codecs import BOM_UTF8
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import orjson
from pydantic import Field, ValidationError

from restante.context import PROGRESS_BYTES
from restante.egress.client import ParsedResponse
from restante.inbox.events.failures import Failure
from restante.inbox.events.json_text import MAX_DEPTH, find_end, iter_members
from restante.inbox.events.runs import RunReport
from restante.inbox.leasing.schemas import (
    DEFAULT_REJECTION,
    AttemptError,
    RejectionReason,
    ReportedOutage,
    ReportedRun,
)
from restante.inbox.leasing.settle import Ack, Reject, Release
from restante.validation import StrictModel

OUTCOME_HEADER = "restante-outcome"
ENVELOPE_BYTES = 128 * 1024
"""The room in a body for all fields but the result. JSON escapes can make a trace very long."""


class _Body(StrictModel):
    run: ReportedRun | None = None
    progress: dict[str, Any] | None = None


class _AckBody(_Body):
    result: Any = None


class _ReleaseBody(_Body):
    delay_seconds: float | None = Field(default=None, ge=0, allow_inf_nan=False)
    error: AttemptError | None = None


class _RejectBody(_Body):
    reason: RejectionReason = DEFAULT_REJECTION


class _OutageBody(_Body):
    outage: ReportedOutage


_BODIES: dict[str, type[_Body]] = {
    "ack": _AckBody,
    "release": _ReleaseBody,
    "reject": _RejectBody,
    "outage": _OutageBody,
}


@dataclass(frozen=True, slots=True)
class HandlerOutcome:
    """The settlement that an endpoint asks for, and the text of the progress to save before it."""

    settlement: Ack | Release | Reject
    progress: bytes | None = None


@dataclass(frozen=True, slots=True)
class OutcomeReader:
    """Reads the response to one claimed event.

    Attributes:
        hide: Removes credentials from an error text. A result is data, and is stored unchanged.
    """

    event_id: bytes
    generation: int
    max_result_bytes: int
    hide: Callable[[str], str]

    def read(self, response: ParsedResponse) -> HandlerOutcome:
        """Return the outcome in a response that has the header.

        A result that is too large rejects the event, as it does in a worker. Any other invalid
        response becomes a failed attempt whose error says what is wrong.
        """
        model = _BODIES.get(response.headers[OUTCOME_HEADER])
        if model is None:
            return self._fail(f"Restante-Outcome must be one of {', '.join(_BODIES)}")
        if response.truncated:
            if model is _AckBody:
                return HandlerOutcome(self._reject_large_result())
            return self._fail("the body is too large")
        text = response.body.removeprefix(BOM_UTF8).strip() or b"{}"
        try:
            body = model.model_validate(orjson.loads(text))
            raw = {item.name: item.text for item in iter_members(text) if item.value is not None}
        except ValidationError as error:
            first = error.errors()[0]
            return self._fail(f"{'.'.join(map(str, first['loc'])) or 'the body'}: {first['msg']}")
        except (ValueError, RecursionError):
            return self._fail("the body is not valid JSON")
        if any(value[0] in b"[{" and find_end(value) is None for value in raw.values()):
            return self._fail(f"a value is nested deeper than {MAX_DEPTH} levels")
        if len(raw.get("progress", b"")) > PROGRESS_BYTES:
            return self._fail(f"progress has more than {PROGRESS_BYTES} bytes")
        return HandlerOutcome(self._build_settlement(body, raw.get("result")), raw.get("progress"))

    def _build_settlement(self, body: _Body, result: bytes | None) -> Ack | Release | Reject:
        claim = self.event_id, self.generation
        run = None if body.run is None else body.run.model_dump(mode="json", exclude_none=True)
        match body:
            case _ReleaseBody():
                failure = None if body.error is None else self._build_failure(body.error)
                return Release(*claim, body.delay_seconds, failure, run=run)
            case _RejectBody():
                return Reject(*claim, self.hide(body.reason), run)
            case _OutageBody():
                return Release(*claim, outage=self.hide(body.outage.reason), run=run)
        if len(result or b"") > self.max_result_bytes:
            return self._reject_large_result(run)
        return Ack(*claim, result, run=run)

    def _build_failure(self, error: AttemptError) -> Failure:
        texts = error.model_dump(exclude={"outcome"}, exclude_none=True)
        hidden = {name: self.hide(text) for name, text in texts.items()}
        return error.model_copy(update=hidden).to_failure()

    def _reject_large_result(self, run: RunReport | None = None) -> Reject:
        reason = (
            f"result_too_large: The result has more than {self.max_result_bytes} bytes. Return a "
            "smaller result, or store it elsewhere and return its URL."
        )
        return Reject(self.event_id, self.generation, reason, run)

    def _fail(self, problem: str) -> HandlerOutcome:
        failure = describe_invalid_outcome(self.hide(problem))
        return HandlerOutcome(Release(self.event_id, self.generation, error=failure))


def describe_invalid_outcome(problem: str) -> Failure:
    """Return the failure of an attempt whose response cannot be applied."""
    message = f"The callback endpoint returned an invalid outcome: {problem.rstrip('.')}."
    return Failure("callback_invalid_outcome", message)
