"""Claim events, and renew or settle their leases."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from restante_agent import types
from restante_agent._internal.garbage import count_received
from restante_agent._internal.handler_context import get_handler_context
from restante_agent._internal.http import Request, Response, parse_json_body
from restante_agent._json import loads_keeping_numbers, to_json_value
from restante_agent.errors import (
    ApiError,
    ConfigurationError,
    StaleClaim,
    UnexpectedResponse,
    build_api_error,
)
from restante_agent.protocol.session import ApiSession
from restante_agent.resources.base import (
    DEFAULT_PROJECT,
    Call,
    build_body,
    build_create,
    build_get,
    build_parser,
    build_post,
    generate_key,
    is_replayed,
    quote_segment,
)
from restante_agent.resources.endpoints import Mode, Resource, endpoint
from restante_agent.resources.publishing import fill_in_cause, fill_in_project, get_turn_scope
from restante_agent.types.claims import wrap_progress
from restante_agent.types.decoding import decode
from restante_agent.types.outcomes import (
    Ack,
    AnyRelease,
    AttemptFailed,
    Outage,
    Reject,
    Release,
    Waiting,
)
from restante_agent.types.publishing import PublicationLike, to_publications, to_question

_RESULTS = {
    "ack": types.AckResult,
    "release": types.ReleaseResult,
    "reject": types.RejectResult,
    "renew": types.RenewResult,
}
# Only the lease holder can end a lease for these reasons, so an earlier attempt succeeded.
_OWN_ENDINGS = {
    ("release", "released"): types.ReleaseResult(status="pending"),
    ("reject", "quarantined"): types.RejectResult(),
}


class LeaseCalls(Resource[Mode]):
    """The client's own methods for leases."""

    @endpoint
    def claim(
        self,
        *,
        limit: int = 10,
        prefetch: int = 0,
        probe: bool = False,
        lease_seconds: int | None = None,
        consumer: str | None = None,
        claim_id: str | None = None,
        resumable: bool = False,
        projects: Sequence[str] | None = None,
        wait_seconds: int | None = None,
        after_cursor: int | None = None,
        epoch: str | None = None,
        settlements: Sequence[types.Settlement] = (),
        describe: bool = False,
        answer_to: str | None = None,
    ) -> Call[types.Claim]:
        """Lease events and return them. Settle each one with `ack`, `release` or `reject`.

        Args:
            limit: The maximum number of events to start at once.
            prefetch: How many more events the server may add, if they can safely wait behind those.
            probe: Prefer the events that were claimed least recently, as workers do in an outage.
            lease_seconds: The length of the leases (visibility timeout), from 1 to 43,200.
            consumer: The name that holds the leases, for `leases.list` and `leases.release_all`.
            claim_id: An idempotency key. Pass one only to repeat a claim whose response was lost.
            resumable: Promise to call `leases.resume` if a lease expires, so that the sender is not told
                of a quarantine that may not last.
            projects: Claim only events of these projects.
            wait_seconds: Wait up to this long (at most 30) for an event.
            after_cursor: A cursor to validate. It does not filter events.
            epoch: An epoch to validate.
            settlements: Applied before the claim, as by `leases.settle`. Check the claim's `results`.
            describe: Add text for a model: each event's `description`, a `warning` and `advice`.
            answer_to: The ID of a question that has ended. Claim only the event that waited for it.

        Raises:
            CursorGone: The cursor or the epoch is no longer valid.

        """
        body = build_body(
            limit=limit,
            prefetch=prefetch or None,
            probe=probe or None,
            lease_seconds=lease_seconds,
            consumer=consumer,
            claim_id=claim_id or generate_key(),
            resumable=resumable or None,
            projects=None if projects is None else list(projects),
            wait_seconds=wait_seconds,
            after_cursor=after_cursor,
            epoch=epoch,
            describe=describe or None,
            answer_to=answer_to,
            **_group_by_operation(settlements),
        )
        path, hold_seconds = self._path("inbox/claim"), wait_seconds or 0.0

        def get_lease_start(response: Response) -> float:
            # A long poll claims just before it responds. The end of the wait bounds that time,
            # because the response may be read much later, after a suspend.
            return min(response.received_at, response.sent_at + hold_seconds)

        request = Request(method="POST", path=path, body=body, hold_seconds=hold_seconds)
        parse_claim = build_parser(types.Claim, sent_at=get_lease_start, results=lambda _: ())

        def parse(response: Response) -> types.Claim:
            count_received(len(response.content))
            claim = _keep_answers_exact(parse_claim(response), response)
            return replace(claim, results=decode_results(claim.raw.get("results") or []))

        return Call(request, parse)

    @endpoint
    def ack(
        self,
        event_id: types.ClaimedEvent | str,
        claim_generation: int | None = None,
        *,
        result: Any = None,
        run: types.RunReport | None = None,
    ) -> Call[types.AckResult]:
        """Complete an event. Repeating the call is safe and returns the first outcome.

        Like `release`, `reject` and `renew`, it takes the claimed event, or its ID and generation.
        `result` is any JSON value, dataclass or Pydantic model. None means no result.

        Raises:
            ValueError: The result cannot be serialized. Nothing was sent.
            PayloadTooLarge: The result exceeds the limit of the server or a proxy. The lease is kept.
            StaleClaim: The lease has ended.

        """
        settlement = types.Settlement(event_id, claim_generation, Ack(result), run)
        return build_settle_call(self.session, settlement)

    @endpoint
    def release(
        self,
        event_id: types.ClaimedEvent | str,
        claim_generation: int | None = None,
        *,
        delay_seconds: float | None = None,
        error: AttemptFailed | None = None,
        outage: str | None = None,
        ask: PublicationLike | None = None,
        run: types.RunReport | None = None,
    ) -> Call[types.ReleaseResult]:
        """Return an event to the inbox (nack), claimable again after `delay_seconds`.

        The attempt counts as failed only if `error` is given. If the agent cannot handle any event,
        pass the reason as `outage` instead (at most 500 characters). The console shows it.

        `ask` is a publication to one recipient. The event waits, and its next claim has the `answer`.
        If the question cannot be published, this raises the errors of `publish` and keeps the lease.

        Raises:
            StaleClaim: The lease has ended.

        """
        if len([reason for reason in (error, outage, ask) if reason is not None]) > 1:
            raise ConfigurationError("Pass only one of error, outage and ask.")
        action: AnyRelease = error or (Release() if outage is None else Outage(outage))
        settlement = types.Settlement(
            event_id, claim_generation, action if ask is None else Waiting(to_question(ask)), run
        )
        return build_settle_call(self.session, settlement, delay_seconds=delay_seconds)

    @endpoint
    def reject(
        self,
        event_id: types.ClaimedEvent | str,
        claim_generation: int | None = None,
        *,
        reason: str,
        run: types.RunReport | None = None,
    ) -> Call[types.RejectResult]:
        """Move an event to quarantine. Raises StaleClaim if the lease has ended."""
        settlement = types.Settlement(event_id, claim_generation, Reject(reason), run)
        return build_settle_call(self.session, settlement)

    @endpoint
    def renew(
        self,
        event_id: types.ClaimedEvent | str,
        claim_generation: int | None = None,
        *,
        lease_seconds: int | None = None,
        progress: Mapping[str, Any] | str | None = None,
        step: types.Step | None = None,
        steps: Sequence[types.Step] | None = None,
        run: types.RunReport | None = None,
    ) -> Call[types.RenewResult]:
        """Extend a lease, and optionally report `progress` (a text or a JSON object of at most 4 KiB).

        `step` is ``{"name": ..., "result": ...}``, which later claims return in the event's `steps`.
        The first result of a name stays. Without `lease_seconds`, the lease's end does not change.
        `steps` saves several in its place, whose results must be plain JSON.

        Raises:
            PayloadTooLarge: The event's steps, questions and answers together exceed 8 MiB.
            ValidationFailed: The event already has 1,000 steps.
            StaleClaim: The lease has ended.

        """
        settlement = types.Settlement(
            event_id, claim_generation, types.Renew(lease_seconds, progress, step, steps), run
        )
        return build_settle_call(self.session, settlement)


class Leases(Resource[Mode]):
    """List, resume or settle several leases at once."""

    @endpoint
    def resume(
        self,
        claim_id: str | None,
        held: Mapping[str, int] | None = None,
        *,
        running: Sequence[str] = (),
        failed: Mapping[str, AttemptFailed] | None = None,
        consumer: str | None = None,
        lease_seconds: int | None = None,
    ) -> Call[types.Claim]:
        """Get back the attempts and the leases of a claim whose leases have expired.

        Repeating the call is safe. It claims no new events.

        Args:
            claim_id: The ID of the earlier claim, or None to resume only the leases in `held`.
            held: The generation of each event that you still work on, by event ID.
            running: The IDs of the events whose handlers may still fail. If one gets no lease, call
                this again when its handler has ended. Until then, its attempt stays used.
            failed: The error of each run that has failed, by event ID. It uses its attempt.
            consumer: The consumer of the earlier claim.
            lease_seconds: The length of the new leases.

        Returns:
            The claim's live leases, with their new generations. Stop working on any other event.

        Raises:
            ValidationFailed: An argument is invalid, such as a `lease_seconds` above 43,200.
            InsufficientScope: The token lacks the ``claim`` scope.

        """
        events = [{"event_id": id_, "claim_generation": n} for id_, n in (held or {}).items()]
        errors = [{"event_id": id_, "error": _encode_error(e)} for id_, e in (failed or {}).items()]
        runs = build_body(running=list(running) or None, failed=errors or None)
        request = build_post(
            self._path("inbox/claim"),
            resume=build_body(claim_id=claim_id, events=events, **runs),
            consumer=consumer,
            lease_seconds=lease_seconds,
        )
        return Call(request, build_parser(types.Claim, sent_at=_get_sent_at))

    @endpoint
    def list(
        self, *, consumer: str | None = None, describe: bool = False
    ) -> Call[types.ActiveClaims]:
        """Return all active leases with their payloads, or only those of `consumer`.

        `describe` adds text for a model, as in `claim`.

        Raises:
            InsufficientScope: The token lacks the ``claim`` scope.

        """
        path = self._path("inbox/claims")
        parse_page = build_parser(types.ActiveClaims, sent_at=_get_sent_at)

        def next_page(held: types.ActiveClaims) -> Call[types.ActiveClaims] | None:
            return page_after(held) if held.raw.get("next_page_token") else None

        def page_after(earlier: types.ActiveClaims | None) -> Call[types.ActiveClaims]:
            def parse(response: Response) -> types.ActiveClaims:
                page = parse_page(response)
                if earlier is None:
                    return page
                raw = {**page.raw, "events": [*earlier.raw["events"], *page.raw["events"]]}
                # The advice for one page can be wrong for the events of another.
                advice = page.advice if page.advice == earlier.advice else None
                return replace(earlier, events=earlier.events + page.events, advice=advice, raw=raw)

            token = None if earlier is None else earlier.raw["next_page_token"]
            flag = "true" if describe else None
            request = build_get(path, consumer=consumer, describe=flag, page_token=token)
            return Call(request, parse, next_page=next_page)

        return page_after(None)

    @endpoint
    def release_all(self, *, consumer: str) -> Call[types.ReleaseAllResult]:
        """Release all events that `consumer` holds, without counting the attempts.

        Raises:
            InsufficientScope: The token lacks the ``claim`` scope.

        """
        request = build_post(self._path("inbox/release"), consumer=consumer)
        return Call(request, build_parser(types.ReleaseAllResult))

    @endpoint
    def settle(
        self, settlements: Sequence[types.Settlement]
    ) -> Call[tuple[types.SettleResult, ...]]:
        """Settle or renew up to 1,000 events. Each can fail alone, so check every result's `error`.

        Raises:
            ValueError: A result cannot be serialized. Nothing was sent.
            ValidationFailed: There are too many settlements, an event appears twice, or a field is
                invalid. Nothing was settled.
            PayloadTooLarge: The request exceeds the size limit of the server.

        """
        request = build_post(self._path("inbox/settle"), **_group_by_operation(settlements))
        return Call(request, _parse_settled)

    @endpoint
    def turn(
        self,
        settlements: Sequence[types.Settlement] = (),
        *,
        memory: Sequence[types.MemoryWrite] = (),
        publish: Sequence[PublicationLike] = (),
        projects: Sequence[str] = (),
        idempotency_key: str | None = None,
    ) -> Call[types.TurnResult]:
        """Settle events, write memory and publish in one transaction.

        Args:
            settlements: The acks, releases and rejects.
            memory: The memory writes.
            publish: The messages to publish.
            projects: The projects of the settled events, if they are not in the default project.
                Outside a handler, the memory writes and messages must then name their project too.
            idempotency_key: A repeat with the same key returns the first response.

        Raises:
            TurnConflict: The server rejected a part, and applied nothing.

        """
        body = _group_by_operation(settlements)
        publications = fill_in_cause(to_publications(publish), get_handler_context().causation_id)
        if project := self.session.choose_project():
            memory = [replace(write, project=write.project or project) for write in memory]
            publications = fill_in_project(publications, project)
        if memory:
            body["memory"] = [write.as_json() for write in memory]
        if publications:
            body["publish"] = [item.as_json() for item in publications]
        if settlements and not projects:
            projects = [project or DEFAULT_PROJECT]
        # A question needs a scope in its event's project, which only the server knows.
        asks = any(isinstance(item.action, Waiting) for item in settlements)
        request = replace(
            build_create(self._path("inbox/turn"), body, idempotency_key),
            scope=None if asks else get_turn_scope(memory, publications, projects),
            probe=_build_probe(self.session),
        )
        return Call(request, build_parser(types.TurnResult, replayed=is_replayed))


def build_settle_call(session: ApiSession, item: types.Settlement, **extra: object) -> Call[Any]:
    """Return the call that settles or renews one event. `extra` has further fields of its body."""
    operation, body = encode_settlement(item)
    event_id = quote_segment(item.event_id, "event_id")
    request = Request(
        method="POST",
        path=f"/api/v1/agents/{session.require_agent_id()}/inbox/{event_id}/{operation}",
        body=body | build_body(**extra),
        probe=_build_probe(session)
        if operation == "ack" or body.keys() & {"step", "steps"}
        else None,
    )

    def recover(error: ApiError) -> object:
        return _OWN_ENDINGS.get((operation, error.reason if isinstance(error, StaleClaim) else ""))

    return Call(request, build_parser(_RESULTS[operation], sent_at=_get_sent_at), recover)


def _build_probe(session: ApiSession) -> Request:
    """Return an empty settlement. Unlike a renewal, it cannot change the length of a lease."""
    return build_post(f"/api/v1/agents/{session.require_agent_id()}/inbox/settle")


def encode_settlement(item: types.Settlement) -> tuple[str, dict[str, Any]]:
    """Return the API's name for a settlement's operation, and its fields."""
    match action := getattr(item, "action", None):
        case Ack():
            operation, fields = "ack", {"result": to_json_value(action.result, "result")}
        case Release() | AttemptFailed():
            error = _encode_error(action) if isinstance(action, AttemptFailed) else None
            operation, fields = "release", {"delay_seconds": action.delay_seconds, "error": error}
        case Outage(reason, seconds):
            operation, fields = "release", {"delay_seconds": seconds, "outage": {"reason": reason}}
        case Waiting(question, name, step_name, enclosing):
            place = {"step": step_name, "enclosing_steps": enclosing and list(enclosing)}
            ask = build_body(**question.as_json(), name=name, **place)
            operation, fields = "release", {"ask": ask}
        case Reject():
            operation, fields = "reject", {"reason": action.reason}
        case types.Renew(lease_seconds, progress, step, steps):
            operation = "renew"
            fields = {"lease_seconds": lease_seconds, "progress": wrap_progress(progress)}
            fields["steps"] = steps and list(steps)
            if step is not None:
                fields["step"] = {key: to_json_value(value, key) for key, value in step.items()}
        case _:
            raise TypeError(
                f"{item!r:.200} is not a valid settlement. Write"
                " Settlement(event_id, claim_generation, Ack()), or use a Release, Reject or Renew."
            )
    run = item.run and item.run.as_json()
    return operation, build_body(claim_generation=item.claim_generation, **fields, run=run)


def _keep_answers_exact(claim: types.Claim, response: Response) -> types.Claim:
    """Return the claim, with the numbers in each `SavedAnswer.raw` as they were written."""
    if not any(event.answer for event in claim.events):
        return claim
    exact = loads_keeping_numbers(response.content)["events"]
    events = (
        replace(event, answer=event.answer and replace(event.answer, raw=fields["answer"]))
        for event, fields in zip(claim.events, exact, strict=True)
    )
    return replace(claim, events=tuple(events))


def _encode_error(error: AttemptFailed) -> dict[str, Any]:
    return build_body(
        code=error.code,
        message=error.message,
        outcome=str(error.outcome),
        trace=error.trace,
        reference=error.reference,
    )


def _group_by_operation(settlements: Sequence[types.Settlement]) -> dict[str, Any]:
    groups: dict[str, Any] = {}
    for item in settlements:
        operation, fields = encode_settlement(item)
        groups.setdefault(operation, []).append({"event_id": item.event_id, **fields})
    return groups


def _parse_settled(response: Response) -> tuple[types.SettleResult, ...]:
    body = parse_json_body(response)
    return decode_results(body.get("results") if isinstance(body, dict) else None)


def decode_results(items: object) -> tuple[types.SettleResult, ...]:
    """Decode the `results` of a batch of settlements, with each problem as an exception."""
    if not isinstance(items, list):
        raise UnexpectedResponse("The response has no 'results' list.")
    results = []
    for item in items:
        result = decode(types.SettleResult, item)
        if isinstance(problem := item.get("problem"), dict):
            error = build_api_error(problem, status=int(problem.get("status") or 409))
            result = replace(result, status=None, error=error)
        results.append(result)
    return tuple(results)


def _get_sent_at(response: Response) -> float:
    return response.sent_at
