"""Validate the errors and reports in a settlement, which is a request or a callback's response."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import AfterValidator, Field
from pydantic_core import PydanticCustomError

from restante.accounts.names import NO_REASON
from restante.inbox.events.failures import MAX_TRACE_BYTES, Failure, FailureOutcome
from restante.validation import JSON_INT, StrictModel


def _check_trace_size(trace: str) -> str:
    if (size := len(trace.encode())) > MAX_TRACE_BYTES:
        raise PydanticCustomError(
            "too_long",
            f"must be at most {MAX_TRACE_BYTES} bytes of UTF-8, but is {size} bytes. Shorten it.",
        )
    return trace


Trace = Annotated[str, Field(max_length=MAX_TRACE_BYTES), AfterValidator(_check_trace_size)]


RejectionReason = Annotated[str, Field(min_length=1, max_length=2000)]
DEFAULT_REJECTION = "The handler rejected the event."


class AttemptError(StrictModel):
    """The error that caused an attempt to fail."""

    code: Annotated[str, Field(min_length=1, max_length=128)] = Field(
        default="error", description="Your code for this kind of error, such as `upstream_down`."
    )
    message: Annotated[str, Field(max_length=8000)] = Field(
        default="",
        description="A description of the error, which the sender can read. The server stores up "
        "to 2,000 characters: the start, the lines around an exception, and the end.",
    )
    trace: Trace | None = Field(
        default=None,
        description="The stack trace, up to 16 KiB of UTF-8. The console shows it, and the sender "
        "never receives it.",
    )
    outcome: Literal["none", "unknown", "failed"] = Field(
        default="unknown",
        description="Whether the attempt had side effects: `none` if it had no effect, `failed` "
        "if the work ran and failed, or `unknown`.",
    )
    reference: Annotated[str, Field(min_length=1, max_length=255)] | None = Field(
        default=None,
        description="Another system's ID for what may have happened, such as a payment's ID. The "
        "timeline keeps it, and the sender never receives it.",
    )

    def to_failure(self) -> Failure:
        """Parse the error. This can take milliseconds, so call it before the transaction."""
        outcome = FailureOutcome(self.outcome)
        return Failure(self.code, self.message, outcome, self.trace, self.reference)


class ReportedOutage(StrictModel):
    """A problem that keeps the agent from handling any event, such as a provider that is down."""

    reason: Annotated[str, Field(min_length=1, max_length=500)] = Field(
        default=NO_REASON,
        description="What the agent is waiting for. The console shows it, and the sender never "
        "receives it.",
    )


Count = Annotated[int, Field(ge=0, le=10**12), JSON_INT]
RunText = Annotated[str, Field(min_length=1, max_length=200)]


class ReportedRun(StrictModel):
    """What happened while the agent handled an event. Numbers are this attempt's totals so far."""

    step: RunText | None = Field(default=None, description="What the agent is doing now.")
    turns: Count | None = Field(default=None, description="The number of model turns.")
    input_tokens: Count | None = Field(default=None, description="The tokens that the model read.")
    output_tokens: Count | None = Field(default=None, description="The tokens that it wrote.")
    cost_usd: float | None = Field(None, ge=0, le=10**12, description="The cost in US dollars.")
    session_id: RunText | None = Field(default=None, description="The harness's session ID.")
    since_generation: Count | None = Field(None, description="The generation at the run's start.")
    skipped: bool | None = Field(default=None, description="Whether the event needed no work.")
    denied_tools: list[Annotated[str, Field(min_length=1, max_length=100)]] | None = Field(
        default=None, max_length=20, description="The tools of which a call was denied."
    )
