"""Endpoints to settle claimed events, one at a time or in a batch.

There are four kinds of settlement:

- An ack completes the event.
- A release (nack) returns the event to the inbox. With `ask`, the event waits there for an answer.
- A reject moves the event to quarantine (the dead-letter queue).
- A renew extends the lease.

Each one carries the `claim_generation` from the claim. It acts as a fencing token:
once the lease has ended, the settlement fails with `StaleClaim`.

This module only translates HTTP. The logic is in `restante.inbox.leasing`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby
from operator import itemgetter
from time import monotonic
from typing import Annotated, Any, ClassVar, Literal

import orjson
from pydantic import (
    AfterValidator,
    Field,
    ValidationInfo,
    WithJsonSchema,
    field_validator,
    model_validator,
)
from pydantic_core import PydanticCustomError
from sqlalchemy.orm import Session

from blueprints.agents.blueprint import agents
from blueprints.api_common import ApiRequest, ApiResponse, BodyLimit, Router, fields, schemas
from blueprints.api_common.auth import own_agent
from blueprints.api_common.call import Settled
from blueprints.api_common.endpoint import grouped, run_as_caller
from blueprints.api_common.middleware import find_event_traceparent
from blueprints.api_common.problems import serialize_problem
from blueprints.api_common.raw_json import RawJson
from blueprints.api_common.responses import ResponseModel, UtcTimestamp
from blueprints.api_common.schemas import Problem, Status
from blueprints.producers.schemas import AddressedPublication, build_publications, list_addresses
from restante.context import MAX_FAILURE_RECORDS, MAX_STEP_BYTES, MAX_STEPS, PROGRESS_BYTES
from restante.errors import (
    InboxFull,
    InsufficientScope,
    NotFound,
    OutcomeUnknown,
    Overloaded,
    PayloadTooLarge,
    RecipientRefused,
    RestanteError,
    StaleClaim,
    ValidationFailed,
    move_pointers,
)
from restante.ids import Prefix, decode_id, encode_id, parse_id
from restante.inbox.events.failures import Failure
from restante.inbox.events.publication import QUESTION_TYPE
from restante.inbox.events.runs import RunReport
from restante.inbox.events.steps import MAX_NAME_LENGTH, Step
from restante.inbox.leasing.ask import ask_and_wait, point_to_ask
from restante.inbox.leasing.claim import ClaimOptions, ClaimResult
from restante.inbox.leasing.exchange import ExchangeRequest, ExchangeResult, settle_and_claim
from restante.inbox.leasing.schemas import (
    DEFAULT_REJECTION,
    AttemptError,
    RejectionReason,
    ReportedOutage,
    ReportedRun,
)
from restante.inbox.leasing.settle import Ack, Reject, Release, Renew, Settlement, SettleOutcome
from restante.inbox.publishing.recipients import report_addresses_as_given, resolve_addresses
from restante.inbox.state.saved_questions import QuestionLabel
from restante.permissions.scopes import ScopeAction
from restante_server.extensions import app_state
from restante_server.fairness.scheduler import pace

router = Router(agents, tag="Claims", delivery=True, access=own_agent(ScopeAction.CLAIM))


MAX_SETTLEMENTS = 1000
MAX_ENCLOSING_STEPS = 100
SQLITE_PART_SIZE = 100
"""The most settlements of a batch in one transaction on SQLite, where all others wait for it."""


def _max_bytes(limit: int) -> AfterValidator:
    """Return a validator that limits a raw JSON value to `limit` bytes."""

    def check(value: RawJson) -> RawJson:
        if len(value.text) > limit:
            raise PydanticCustomError(
                "too_long",
                f"must be at most {limit} bytes of JSON, but is {len(value.text)} bytes "
                "including whitespace. Send less data.",
            )
        return value

    return AfterValidator(check)


Result = Annotated[
    fields.RawValue,
    WithJsonSchema({"description": "Any JSON value, which is stored byte for byte."}),
]
StepName = Annotated[str, Field(min_length=1, max_length=MAX_NAME_LENGTH)]
Progress = Annotated[
    fields.RawObject,
    _max_bytes(PROGRESS_BYTES),
    WithJsonSchema(
        {"type": "object", "description": f"A JSON object of up to {PROGRESS_BYTES} bytes."}
    ),
]


def parse_failure(error: AttemptError) -> Failure:
    """Parse one error of a request, after giving other requests their turn."""
    pace()
    return error.to_failure()


class LeaseRequest(fields.RequestModel):
    """The fields that every settlement has."""

    claim_generation: fields.Generation
    run: ReportedRun | None = Field(
        default=None,
        description="A report for the console, which adds up all attempts. The sender never "
        "receives it. An omitted field keeps its value, except for `step` and `skipped`.",
    )

    def dump_run(self) -> RunReport | None:
        """Return the fields of `run` that have a value."""
        return None if self.run is None else self.run.model_dump(mode="json", exclude_none=True)


class AckRequest(LeaseRequest):
    """A request to complete a claimed event, with an optional result."""

    result: Result | None = Field(
        default=None,
        description="A JSON value that the sender can read in the receipt. The payload size "
        "limit applies (256 KiB by default).",
    )

    def to_settlement(self, event_id: bytes) -> Ack:
        """Convert the body to an ack of the given event."""
        result = None if self.result is None else self.result.text
        return Ack(event_id, self.claim_generation, result, run=self.dump_run())


class Question(AddressedPublication):
    """An event that the released event waits for. By default, it expires after seven days.

    It cannot have an `idempotency_key` or an `ordering_key`.
    """

    default_type: ClassVar[str] = QUESTION_TYPE

    recipients: Annotated[list[fields.AgentAddress], Field(min_length=1, max_length=1)] = Field(
        description="The name or ID of one question inbox or agent."
    )
    project: fields.Slug | None = Field(
        None, description="The project's slug. Defaults to the released event's."
    )
    name: StepName | None = Field(
        None,
        description="The name under which all later claims have the answer, in `answers`. Asking "
        "under a name again replaces its answer.",
    )
    step: StepName | None = Field(
        None, description="The name of the unfinished step that asks. The answer repeats it."
    )
    enclosing_steps: Annotated[list[StepName], Field(max_length=MAX_ENCLOSING_STEPS)] | None = (
        Field(
            None,
            description="The names of all unfinished steps around the question, if steps are nested. "
            "The answer in `answers` repeats them, so the question needs a `name`.",
        )
    )

    def add_to(
        self, release: Settlement, call: ApiRequest, agent_ids: Mapping[str, bytes]
    ) -> Release:
        """Return a release with this question. Raises ValidationFailed and PayloadTooLarge."""
        if self.idempotency_key is not None:
            problem = "is not needed, because a repeated release asks nothing. Remove it."
            raise ValidationFailed.at("/ask/idempotency_key", problem)
        if self.ordering_key is not None:
            problem = (
                "is not allowed, because the question could be queued behind an event that waits "
                "for it. Remove it. The released event keeps its own ordering key."
            )
            raise ValidationFailed.at("/ask/ordering_key", problem)
        if self.causation_id not in (None, encode_id(Prefix.EVENT, release.event_id)):
            problem = "must be the ID of the released event. Remove it."
            raise ValidationFailed.at("/ask/causation_id", problem)
        trace = find_event_traceparent(call.http_request)
        with point_to_ask():
            (ask,) = build_publications(
                self,
                app_state().settings,
                agent_ids,
                resolve_project=lambda slug: (
                    slug or ""
                ),  # `ask_and_wait` knows the event's project.
                traceparent=trace,
            )
        enclosing = None if self.enclosing_steps is None else orjson.dumps(self.enclosing_steps)
        label = QuestionLabel(self.name or "", self.recipients[0], self.step, enclosing)
        claim = release.event_id, release.claim_generation
        return Release(*claim, run=release.run, ask=ask, label=label)


class ReleaseRequest(LeaseRequest):
    """A request to return a claimed event to the inbox. With `error`, the attempt counts as failed."""

    delay_seconds: fields.Seconds | None = Field(
        default=None,
        description="How long to wait before the event can be claimed again, in seconds. "
        "Defaults to the retry backoff if you send `error`, and to 0 otherwise.",
    )
    error: AttemptError | None = Field(
        default=None, description="The error. Send it to count this attempt as failed."
    )
    outage: ReportedOutage | None = Field(
        default=None,
        description="Send it instead of `error` if the event is not at fault. The release uses no "
        "attempt and never quarantines the event.",
    )
    ask: Question | None = Field(
        default=None,
        description="A question to publish. The event waits for it without a lease or a used "
        "attempt, and its next claim has the `answer`. This needs the `publish` scope.",
    )

    @field_validator("ask")
    @classmethod
    def _exclude_others(cls, ask: Question | None, info: ValidationInfo) -> Question | None:
        for name in ("delay_seconds", "error", "outage"):
            if ask is not None and info.data.get(name) is not None:
                raise PydanticCustomError("conflict", f"cannot be combined with {name}. Send one.")
        return ask

    @field_validator("outage")
    @classmethod
    def _exclude_error(
        cls, outage: ReportedOutage | None, info: ValidationInfo
    ) -> ReportedOutage | None:
        if outage is not None and info.data.get("error") is not None:
            raise PydanticCustomError(
                "conflict",
                "cannot be combined with error. Send error if the event failed, or outage if "
                "the agent cannot handle any event.",
            )
        return outage

    def to_settlement(self, event_id: bytes) -> Release:
        """Convert the body to a release of the given event."""
        failure = None if self.error is None else parse_failure(self.error)
        outage = None if self.outage is None else self.outage.reason
        return Release(
            event_id, self.claim_generation, self.delay_seconds, failure, outage, self.dump_run()
        )


class RejectRequest(LeaseRequest):
    """A request to quarantine a claimed event that can never be processed."""

    reason: RejectionReason = Field(
        DEFAULT_REJECTION, description="Why the event cannot be processed."
    )

    def to_settlement(self, event_id: bytes) -> Reject:
        """Convert the body to a rejection of the given event."""
        pace()
        return Reject(event_id, self.claim_generation, self.reason, self.dump_run())


class FinishedStep(fields.RequestModel):
    """A finished step of the handler. The first result of a name stays, so a repeat is safe."""

    name: StepName = Field(
        description="The name under which later claims return it. The SDKs save failed calls as "
        f"`restante:caught-errors-N`, with N from 1 to {MAX_FAILURE_RECORDS:,}. Those are not steps, "
        "and count only towards the size limit."
    )
    result: Result | None = Field(description="Any JSON value, including null.")

    def to_step(self) -> Step:
        """Convert the field to the step that the engine saves."""
        return Step(self.name, b"null" if self.result is None else self.result.text)


class RenewRequest(LeaseRequest):
    """A request to extend a lease, and optionally to save progress or a finished step."""

    lease_seconds: fields.LeaseSeconds | None = Field(
        default=None,
        description="The new length of the lease, in seconds from now. The default is 60, unless "
        "the server is configured otherwise. With `step`, the default leaves the lease as it is.",
    )
    progress: Progress | None = Field(
        default=None,
        description=f"A JSON object of up to {PROGRESS_BYTES} bytes that replaces the previous "
        "progress.",
    )
    step: FinishedStep | None = Field(
        default=None,
        description="A step to save for the event's later claims. The sender never receives it. A "
        f"new step restarts the count of failed attempts. An event can have {MAX_STEPS:,} steps, "
        f"and {MAX_STEP_BYTES // 2**20} MiB of results, questions and answers.",
    )
    steps: list[FinishedStep] | None = Field(
        default=None,
        max_length=MAX_SETTLEMENTS,
        description="Several steps in place of `step`. They are saved in order, or not at all.",
    )

    @field_validator("steps")
    @classmethod
    def _check_steps(cls, steps: object, info: ValidationInfo) -> object:
        if steps is not None and info.data.get("step") is not None:
            raise PydanticCustomError(
                "conflict", "cannot be combined with step. Add that step to the list."
            )
        return steps

    def to_settlement(self, event_id: bytes) -> Renew:
        """Convert the body to a renewal of the given event's lease."""
        progress = None if self.progress is None else self.progress.text
        step = None if self.step is None else self.step.to_step()
        steps = [item.to_step() for item in self.steps or ()]
        lease = (event_id, self.claim_generation, self.lease_seconds)
        return Renew(*lease, progress, self.dump_run(), step, steps)


class AckItem(AckRequest):
    """An ack in a batch, with the ID of its event."""

    event_id: fields.IdText = Field(description="The ID of the event to acknowledge.")


class ReleaseItem(ReleaseRequest):
    """A release in a batch, with the ID of its event."""

    event_id: fields.IdText = Field(description="The ID of the event to release.")


class RejectItem(RejectRequest):
    """A rejection in a batch, with the ID of its event."""

    event_id: fields.IdText = Field(description="The ID of the event to reject.")


class RenewItem(RenewRequest):
    """A renewal in a batch, with the ID of its event."""

    event_id: fields.IdText = Field(description="The ID of the event whose lease to renew.")


BatchItem = AckItem | ReleaseItem | RejectItem | RenewItem


def validate_settlements(body: fields.RequestModel, *parts: str) -> None:
    """Validate the settlements in a batch.

    Args:
        body: The request body.
        *fields: The names of the body's fields that hold lists of settlements.

    Raises:
        ValidationFailed: An event appears twice, or there are more than `MAX_SETTLEMENTS` events.
    """
    event_ids: set[str] = set()
    for field in parts:
        for index, settlement in enumerate(getattr(body, field) or ()):
            if settlement.event_id in event_ids:
                raise ValidationFailed.at(
                    f"/{field}/{index}/event_id",
                    "appears more than once in this request. Settle each event once.",
                )
            event_ids.add(settlement.event_id)
    if len(event_ids) > MAX_SETTLEMENTS:
        raise ValidationFailed.at(
            "",
            f"The request settles {len(event_ids)} events, and the limit is "
            f"{MAX_SETTLEMENTS}. Split it into smaller requests.",
        )
    if sum(len(item.steps or ()) for item in getattr(body, "renew", None) or ()) > MAX_SETTLEMENTS:
        raise ValidationFailed.at(
            "/renew", f"has more than {MAX_SETTLEMENTS} steps. Split it into smaller requests."
        )


class AckResponse(ResponseModel):
    """The completed event."""

    event_id: str
    status: Literal["completed"]
    completed_at: UtcTimestamp
    cancel_requested: Literal[True] | None = Field(
        default=None,
        description="Present if cancellation was requested. The event is completed anyway.",
    )


class ReleaseResponse(ResponseModel):
    """The event's status after a release or a rejection."""

    event_id: str
    status: Status
    not_before: UtcTimestamp | None = Field(
        description="When the event can be claimed again. Null if there is no delay."
    )
    question_id: str | None = Field(None, description="Present if `ask` was published.")


class RenewResponse(ResponseModel):
    """The renewed lease, and whether the consumer should stop working on the event."""

    event_id: str
    status: Literal["claimed"]
    claim_expires_at: UtcTimestamp = Field(description="When the lease expires.")
    lease_remaining_ms: int = Field(description="The time left on the lease, in milliseconds.")
    cancel_requested: bool = Field(
        description="Whether cancellation was requested. If true, stop working and release the "
        "event."
    )
    superseded: bool = Field(description="Whether a newer event has the same `supersedes_key`.")
    deadline_passed: bool = Field(description="Whether the event's `expires_at` has passed.")
    attempts: int | None = Field(None, description="Present with `step`: the event's new count.")
    max_attempts: int | None = Field(None, description="Present with `step`: its new limit.")


class SettleRequest(fields.RequestModel):
    """A batch of acks, releases, rejections and renewals. Each event may appear only once."""

    ack: list[AckItem] | None = Field(default=None, description="The events to acknowledge.")
    release: list[ReleaseItem] | None = Field(default=None, description="The events to release.")
    reject: list[RejectItem] | None = Field(
        default=None, description="The events to move to quarantine."
    )
    renew: list[RenewItem] | None = Field(default=None, description="The leases to renew.")

    @model_validator(mode="after")
    def _validate_batch(self) -> SettleRequest:
        validate_settlements(self, "ack", "release", "reject", "renew")
        return self

    def settlements(self) -> list[BatchItem]:
        """Return all settlements, in the order in which their results are reported."""
        return [*(self.ack or ()), *(self.release or ()), *(self.reject or ()), *(self.renew or ())]


class SettleResult(ResponseModel):
    """The result for one event. It has the fields of the single-event response, or a `problem`."""

    event_id: str
    status: Status | None = None
    problem: Problem | None = Field(default=None, description="The error, if this item failed.")
    completed_at: UtcTimestamp | None = None
    not_before: UtcTimestamp | None = None
    question_id: str | None = None
    claim_expires_at: UtcTimestamp | None = None
    lease_remaining_ms: int | None = None
    cancel_requested: bool | None = None
    superseded: bool | None = None
    deadline_passed: bool | None = None
    attempts: int | None = None
    max_attempts: int | None = None


class SettleResponse(ResponseModel):
    """One result per event. Acks come first, then releases, rejections and renewals."""

    results: list[SettleResult]


_MINIMAL_EXAMPLE = {"claim_generation": 1}
_ASK_PROBLEMS = (StaleClaim, RecipientRefused, InboxFull, PayloadTooLarge)


_exchange = grouped(settle_and_claim)


def _run(call: ApiRequest, request: ExchangeRequest) -> ExchangeResult:
    """Settle and claim in a group commit."""
    claim, size = request.claim, len(request.settlements)
    size += sum(len(item.steps) for item in request.settlements if isinstance(item, Renew))
    if claim is not None:  # Each project adds a subquery, which costs about as much as ten events.
        size = max(size, claim.limit) + 10 * len(claim.projects)
    return _exchange(call, request, size)


def _ask(call: ApiRequest, event_id: str, body: ReleaseRequest, ask: Question) -> SettleOutcome:
    """Release an event with a question. This has its own transaction, which an error rolls back."""

    def run(session: Session) -> SettleOutcome:
        ids = resolve_addresses(session, call.principal.tenant_id, list_addresses([ask], None))
        release = ask.add_to(body.to_settlement(parse_id(Prefix.EVENT, event_id)), call, ids)
        with report_addresses_as_given(ids):
            return ask_and_wait(session, call.principal, release)

    return run_as_caller(call, run, delivery=True)


def _settle_event(
    call: ApiRequest,
    event_id: str,
    body: AckRequest | ReleaseRequest | RejectRequest | RenewRequest,
) -> ApiResponse[Any]:
    """Apply the request body's settlement to the event in the URL."""
    settlement = body.to_settlement(parse_id(Prefix.EVENT, event_id))
    (outcome,) = _run(call, ExchangeRequest(call.principal, [settlement])).settled
    if isinstance(outcome, RestanteError):
        raise outcome
    return ApiResponse(outcome)


def build_settlements(items: Sequence[BatchItem]) -> list[Settlement | None]:
    """Convert items before their transaction. An item with a malformed event ID becomes None."""
    return [
        item.to_settlement(raw_id) if (raw_id := decode_id(Prefix.EVENT, item.event_id)) else None
        for item in items
    ]


def run_exchange(
    call: ApiRequest, body: SettleRequest, claim: ClaimOptions | None = None
) -> tuple[Settled, ClaimResult | None]:
    """Apply a batch of settlements and then a claim, which shares their last transaction.

    A handler that runs again skips the settlements that it has committed.

    Returns:
        The response's `results`, and the claim's outcome. A malformed event ID does not fail the
        request. Its result is a `NotFound` problem.
    """
    done = call.settled or Settled(monotonic(), [])
    items = body.settlements()[len(done.results) :]
    parts = list(_split_into_transactions(items))
    if not parts or (claim and getattr(parts[-1][0], "ask", None)):
        parts.append([])
    for part in parts:
        try:
            outcomes, claimed = _settle_part(call, part, claim if part is parts[-1] else None)
        except Overloaded as error:
            if part and done.results:
                raise OutcomeUnknown from error
            raise
        for item, outcome in zip(part, outcomes, strict=True):
            done.results.append(_serialize_outcome(body, len(done.results), item, outcome))
        call.settled = done
    return done, claimed


def _split_into_transactions(items: Sequence[BatchItem]) -> Iterator[list[BatchItem]]:
    limit = SQLITE_PART_SIZE if app_state().settings.embedded else MAX_SETTLEMENTS
    questions = [type(item) is ReleaseItem and item.ask is not None for item in items]
    for asks, pairs in groupby(zip(questions, items, strict=True), key=itemgetter(0)):
        group, size = [item for _, item in pairs], 1 if asks else limit
        yield from (group[start : start + size] for start in range(0, len(group), size))


def _settle_part(
    call: ApiRequest, items: Sequence[BatchItem], claim: ClaimOptions | None
) -> ExchangeResult:
    match items:
        case [ReleaseItem(ask=Question() as ask) as item]:
            try:
                return ExchangeResult([_ask(call, item.event_id, item, ask)], None)
            except (*_ASK_PROBLEMS, NotFound, ValidationFailed, InsufficientScope) as error:
                return ExchangeResult([error], None)
    settlements = build_settlements(items)
    request = ExchangeRequest(call.principal, [each for each in settlements if each], claim)
    settled, claimed = _run(call, request)
    outcomes = iter(settled)
    return ExchangeResult([next(outcomes) if each else NotFound() for each in settlements], claimed)


@router.post(
    "/inbox/<event_id>/ack",
    summary="Acknowledge an event",
    description="Marks a claimed event as completed, stores the optional result and deletes the "
    "payload. You can safely retry this request.",
    examples={
        "basic": _MINIMAL_EXAMPLE,
        "with a result": {**_MINIMAL_EXAMPLE, "result": {"pull_request": 17}},
    },
    response_examples={"completed": schemas.COMPLETED},
    problems=(StaleClaim, PayloadTooLarge),
    body_limit=BodyLimit.PAYLOAD,
    grouped=True,
)
def ack_event(call: ApiRequest, event_id: str, body: AckRequest) -> ApiResponse[AckResponse]:
    """Complete a claimed event."""
    return _settle_event(call, event_id, body)


@router.post(
    "/inbox/<event_id>/release",
    body_limit=BodyLimit.PAYLOAD,  # JSON escapes can make a trace six times as long.
    summary="Release an event",
    description="Returns a claimed event to the inbox (nack). If you send an `error`, the "
    "attempt counts as failed and the event is retried after a delay. After `max_attempts` "
    "failures, the event moves to quarantine.",
    examples={
        "basic": _MINIMAL_EXAMPLE,
        "outage": {**_MINIMAL_EXAMPLE, "outage": {"reason": "The model provider returned 503."}},
        "failed": {
            **_MINIMAL_EXAMPLE,
            "delay_seconds": 30,
            "error": {
                "code": "upstream_down",
                "message": "The registry returned 502.",
                "outcome": "none",
            },
        },
    },
    response_examples={
        "delayed": {
            "event_id": schemas.EVENT_ID,
            "status": "pending",
            "not_before": schemas.LATER,
        }
    },
    problems=_ASK_PROBLEMS,
    grouped=True,
)
def release_event(
    call: ApiRequest, event_id: str, body: ReleaseRequest
) -> ApiResponse[ReleaseResponse]:
    """Return a claimed event to the inbox."""
    if body.ask is not None:
        return ApiResponse(_ask(call, event_id, body, body.ask))
    return _settle_event(call, event_id, body)


@router.post(
    "/inbox/<event_id>/reject",
    summary="Reject an event",
    description="Moves a claimed event to quarantine (dead-letter queue) without further "
    "attempts. Use it when a retry cannot succeed.",
    examples={"basic": {**_MINIMAL_EXAMPLE, "reason": "The repository no longer exists."}},
    response_examples={
        "quarantined": {"event_id": schemas.EVENT_ID, "status": "quarantined", "not_before": None}
    },
    problems=(StaleClaim,),
    grouped=True,
)
def reject_event(
    call: ApiRequest, event_id: str, body: RejectRequest
) -> ApiResponse[ReleaseResponse]:
    """Move a claimed event to quarantine."""
    return _settle_event(call, event_id, body)


@router.post(
    "/inbox/<event_id>/renew",
    summary="Renew a lease",
    description="Extends the lease on a claimed event, up to 24 hours in total. The response "
    "tells you whether cancellation was requested. You can also report `progress`, which appears "
    "in the receipt and in the event's next claim, or save a finished `step`, which appears only in "
    "later claims.",
    examples={
        "basic": _MINIMAL_EXAMPLE,
        "with progress": {**_MINIMAL_EXAMPLE, "lease_seconds": 120, "progress": {"pages": 3}},
        "with a step": {**_MINIMAL_EXAMPLE, "step": {"name": "draft", "result": "Dear customer"}},
    },
    response_examples={
        "renewed": {
            "event_id": schemas.EVENT_ID,
            "status": "claimed",
            "claim_expires_at": schemas.LATER,
            "lease_remaining_ms": 60000,
            "cancel_requested": False,
            "superseded": False,
            "deadline_passed": False,
        }
    },
    problems=(StaleClaim, PayloadTooLarge),
    body_limit=BodyLimit.STEP,
    grouped=True,
)
def renew_event(call: ApiRequest, event_id: str, body: RenewRequest) -> ApiResponse[RenewResponse]:
    """Extend the lease on a claimed event."""
    return _settle_event(call, event_id, body)


@router.post(
    "/inbox/settle",
    summary="Settle events in a batch",
    description=f"Acknowledges, releases, rejects or renews up to {MAX_SETTLEMENTS:,} events in "
    "one request. Each item succeeds or fails independently. A body that does not match the "
    "schema and its limits, or that repeats an event ID, fails as a whole.",
    examples={
        "mixed": {
            "ack": [{"event_id": schemas.EVENT_ID, "claim_generation": 1, "result": {"ok": True}}],
            "release": [
                {"event_id": schemas.OTHER_EVENT_ID, "claim_generation": 1, "delay_seconds": 5}
            ],
        }
    },
    response_examples={
        "mixed": {
            "results": [
                schemas.COMPLETED,
                {"event_id": schemas.OTHER_EVENT_ID, "problem": schemas.STALE_PROBLEM},
            ]
        }
    },
    body_limit=BodyLimit.BATCH,
    grouped=True,
)
def settle_events(call: ApiRequest, body: SettleRequest) -> ApiResponse[SettleResponse]:
    """Apply a batch of settlements, each of which succeeds or fails independently."""
    settled, _ = run_exchange(call, body)
    return ApiResponse({"results": settled.results})


def _serialize_outcome(
    body: SettleRequest, index: int, item: BatchItem, outcome: SettleOutcome
) -> dict[str, Any]:
    """Return one entry of a batch response. `index` is its position in the results."""
    if not isinstance(outcome, RestanteError):
        return dict(outcome)
    if isinstance(item, AckItem):
        outcome = move_pointers(outcome, f"/ack/{index}")
    elif isinstance(item, ReleaseItem):
        outcome = move_pointers(outcome, f"/release/{index - len(body.ack or ())}")
    elif isinstance(item, RenewItem):  # Renewals are the last part of the results.
        earlier = len(body.ack or ()) + len(body.release or ()) + len(body.reject or ())
        outcome = move_pointers(outcome, f"/renew/{index - earlier}")
    return {"event_id": item.event_id, "problem": serialize_problem(outcome)}
