"""One method for each API endpoint. `Client` and `AsyncClient` take their methods from here."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Generic, TypeVar
from urllib.parse import quote

from restante_agent import api_types
from restante_agent.api_types import (
    Ack,
    MemoryWrite,
    Publication,
    Reject,
    Release,
    Renew,
    Settlement,
)
from restante_agent.errors import (
    ApiError,
    ConfigurationError,
    InvalidScope,
    NotFound,
    ProjectRequired,
    PublishScopeMissing,
    StaleClaim,
    UnexpectedResponse,
    build_api_error,
    parse_error,
)
from restante_agent.handler_context import get_handler_context
from restante_agent.jsontext import to_json_value
from restante_agent.messages import Exchange, Request, Response, parse_json_body
from restante_agent.protocol.session import ApiSession

T = TypeVar("T")

EVENTS_PATH = "/api/v1/events"
ASSIGNMENTS_PATH = "/api/v1/assignments"
ROOMS_PATH = "/api/v1/rooms"
SCHEDULES_PATH = "/api/v1/schedules"
LIST_PAGE_SIZE = 100
PROJECTS_PATH = "/api/v1/publishable-projects"
_OPERATIONS = {Ack: "ack", Release: "release", Reject: "reject", Renew: "renew"}


@dataclass(frozen=True, slots=True)
class Call(Generic[T]):
    """A request and the way to parse its response.

    Attributes:
        recover: Given the error of a retry, returns the result of the earlier attempt if the error
            proves that it succeeded, or None.
        next_page: Given the result so far, returns the call for the next page, or None.
        in_project: Set if the request lacks a project. Builds the call for the default project.
        needs_publish_scopes: The token must cover all projects in which the client may publish.
        accepts_read_scope: With `needs_publish_scopes`: the default token will do if there are none.

    """

    request: Request
    parse: Callable[[Response], T]
    recover: Callable[[ApiError], T | None] | None = None
    next_page: Callable[[T], Call[T] | None] | None = None
    in_project: Callable[[str], Call[T]] | None = None
    needs_publish_scopes: bool = False
    accepts_read_scope: bool = False

    def exchange(self, session: ApiSession) -> Exchange[T]:
        """Send the request, follow its pages, and return the parsed result."""
        if self.in_project is not None:
            project = yield from _fetch_default_project(session)
            return (yield from self.in_project(project).exchange(session))
        call, scope = self, self.request.scope
        if self.needs_publish_scopes and session.requests_scopes:
            try:
                projects = yield from _fetch_publishable_projects(session, "No project was given.")
                scope = " ".join(f"agent:{project}:publish" for project in projects)
            except PublishScopeMissing:
                if not self.accepts_read_scope:
                    raise
        while True:
            result = yield from call._exchange_once(session, scope)
            following = call.next_page(result) if call.next_page else None
            if following is None:
                return result
            call = following

    def _exchange_once(self, session: ApiSession, scope: str | None) -> Exchange[T]:
        request = (
            self.request if scope == self.request.scope else replace(self.request, scope=scope)
        )
        try:
            response = yield from session.exchange(request)
        except ApiError as error:
            result = self.recover(error) if self.recover and error.retried else None
            if result is None:
                raise
            return result
        try:
            return self.parse(response)
        except UnexpectedResponse as error:
            if response.headers.get("restante-version"):
                raise
            raise parse_error(response.status, response.headers, response.content) from error


class Calls:
    """Builds the `Call` for each endpoint. The docstrings describe the clients' methods."""

    def __init__(self, session: ApiSession) -> None:
        self._session = session

    def read(
        self,
        after_cursor: int | None = None,
        *,
        limit: int | None = None,
        projects: Sequence[str] | None = None,
        status: str | None = None,
        wait_seconds: int | None = None,
        epoch: str | None = None,
    ) -> Call[api_types.Page]:
        """Return a page of events in sequence order, without claiming them.

        Args:
            after_cursor: The `next_cursor` of the previous page. None starts at the oldest event.
            limit: The maximum number of events.
            projects: Return only events of these projects.
            status: Return only events in this state. ``"open"`` selects all non-final states.
            wait_seconds: Wait up to this long (at most 30) for an event.
            epoch: The `epoch` of the previous page, to detect a restored server.

        Raises:
            CursorGone: The cursor or the epoch is no longer valid.

        """
        query = _query(
            wait_seconds=wait_seconds,
            after_cursor=after_cursor,
            limit=limit,
            projects=projects,
            status=status,
            epoch=epoch,
        )
        request = Request(
            method="GET", path=self._path("inbox"), query=query, hold_seconds=wait_seconds or 0.0
        )
        return Call(
            request, _parser(api_types.Page, etag=lambda response: response.headers.get("etag"))
        )

    def read_if_changed(
        self,
        etag: str,
        after_cursor: int | None = None,
        *,
        limit: int | None = None,
        projects: Sequence[str] | None = None,
        status: str | None = None,
        wait_seconds: int | None = None,
        epoch: str | None = None,
    ) -> Call[api_types.Page | None]:
        """Return a page like `read`, or None if the page still has this `etag`."""
        call = self.read(
            after_cursor,
            limit=limit,
            projects=projects,
            status=status,
            wait_seconds=wait_seconds,
            epoch=epoch,
        )
        request = replace(call.request, headers={"if-none-match": etag})
        return Call(
            request, lambda response: None if response.status == 304 else call.parse(response)
        )

    def claim(
        self,
        *,
        limit: int = 10,
        prefetch: int = 0,
        lease_seconds: int | None = None,
        consumer: str | None = None,
        claim_id: str | None = None,
        projects: Sequence[str] | None = None,
        wait_seconds: int | None = None,
        after_cursor: int | None = None,
        epoch: str | None = None,
        settlements: Sequence[Settlement] = (),
    ) -> Call[api_types.Claim]:
        """Lease events and return them. Settle each one with `ack`, `release` or `reject`.

        Args:
            limit: The maximum number of events to start at once.
            prefetch: How many more events the server may add, if they can safely wait behind those.
            lease_seconds: The length of the leases (visibility timeout), from 1 to 43,200.
            consumer: The name that holds the leases, for `claims` and `release_all`.
            claim_id: An idempotency key. Pass one only to repeat a claim whose response was lost.
            projects: Claim only events of these projects.
            wait_seconds: Wait up to this long (at most 30) for an event.
            after_cursor: A cursor to validate. It does not filter events.
            epoch: An epoch to validate.
            settlements: Applied before the claim, as by `settle`. Check the claim's `results`.

        Raises:
            CursorGone: The cursor or the epoch is no longer valid.

        """
        body = _body(
            limit=limit,
            prefetch=prefetch or None,
            lease_seconds=lease_seconds,
            consumer=consumer,
            claim_id=claim_id or generate_key(),
            projects=None if projects is None else list(projects),
            wait_seconds=wait_seconds,
            after_cursor=after_cursor,
            epoch=epoch,
            **_group_by_operation(settlements),
        )
        path, hold_seconds = self._path("inbox/claim"), wait_seconds or 0.0

        def get_lease_start(response: Response) -> float:
            # A long poll claims just before it responds. The end of the wait bounds that time,
            # because the response may be read much later, after a suspend.
            return min(response.received_at, response.sent_at + hold_seconds)

        request = Request(method="POST", path=path, body=body, hold_seconds=hold_seconds)
        parse_claim = _parser(api_types.Claim, sent_at=get_lease_start, results=lambda _: ())

        def parse(response: Response) -> api_types.Claim:
            claim = parse_claim(response)
            return replace(claim, results=decode_results(claim.raw.get("results") or []))

        return Call(request, parse)

    def claims(self, *, consumer: str | None = None) -> Call[api_types.ActiveClaims]:
        """Return all active leases with their payloads, or only those of `consumer`."""
        path, parse_page = (
            self._path("inbox/claims"),
            _parser(api_types.ActiveClaims, sent_at=_get_sent_at),
        )

        def page_after(earlier: api_types.ActiveClaims | None) -> Call[api_types.ActiveClaims]:
            def parse(response: Response) -> api_types.ActiveClaims:
                page = parse_page(response)
                if earlier is None:
                    return page
                raw = {**page.raw, "events": [*earlier.raw["events"], *page.raw["events"]]}
                return replace(earlier, events=earlier.events + page.events, raw=raw)

            token = earlier.raw["next_page_token"] if earlier else None
            return Call(
                _get(path, consumer=consumer, page_token=token),
                parse,
                next_page=lambda held: (
                    page_after(held) if held.raw.get("next_page_token") else None
                ),
            )

        return page_after(None)

    def release_all(self, *, consumer: str) -> Call[api_types.ReleaseAllResult]:
        """Release all events that `consumer` holds, without counting the attempts."""
        request = _post(self._path("inbox/release"), consumer=consumer)
        return Call(request, _parser(api_types.ReleaseAllResult))

    def commit(
        self, through_cursor: int, *, epoch: str | None = None
    ) -> Call[api_types.CommitResult]:
        """Complete up to 1,000 pending, never claimed events at or below `through_cursor`."""
        request = _post(self._path("inbox/commit"), through_cursor=through_cursor, epoch=epoch)
        return Call(request, _parser(api_types.CommitResult))

    def event(self, event_id: str) -> Call[api_types.EventDetail]:
        """Return an event with its result, last error and history. Raises NotFound."""
        path = self._path(f"inbox/{_segment(event_id, 'event_id')}")
        return Call(_get(path), _parser(api_types.EventDetail))

    def stats(
        self, *, projects: Sequence[str] | None = None, last_claim: bool = False
    ) -> Call[api_types.Stats]:
        """Return the inbox's counts, optionally only for `projects`. No event is marked as read.

        With `last_claim`, the result also has `last_claimed_at`.
        """
        flag = "true" if last_claim else None
        request = _get(self._path("inbox/stats"), projects=projects, last_claim=flag)
        return Call(request, _parser(api_types.Stats))

    def state(
        self, url: str | None = None, *, limit: int | None = None, page_token: str | None = None
    ) -> Call[api_types.State]:
        """Return a page of the snapshot to resume from. `url` is `CursorGone.state_url`."""
        path = self._session.to_local_path(url) if url else self._path("state")
        return Call(_get(path, limit=limit, page_token=page_token), _parser(api_types.State))

    def subscribe(self, *, after_cursor: int | None = None) -> Request:
        """Return the request that opens the doorbell stream."""
        headers = {"accept": "text/event-stream", "cache-control": "no-store"}
        request = _get(self._path("subscribe"), after_cursor=after_cursor)
        return replace(request, headers=headers, stream=True)

    def ack(
        self, event_id: str, claim_generation: int, *, result: Any = None
    ) -> Call[api_types.AckResult]:
        """Complete an event. Repeating the call is safe and returns the first outcome.

        `result` is any JSON value, dataclass or Pydantic model. None means no result.

        Raises:
            ValueError: The result cannot be serialized. Nothing was sent.
            PayloadTooLarge: The result exceeds the limit of the server or a proxy. The lease is kept.
            StaleClaim: The lease has ended.

        """
        request = self._lease_request(event_id, claim_generation, Ack(result))
        return Call(request, _parser(api_types.AckResult))

    def release(
        self,
        event_id: str,
        claim_generation: int,
        *,
        delay_seconds: float | None = None,
        error: api_types.Failure | None = None,
    ) -> Call[api_types.ReleaseResult]:
        """Return an event to the inbox (nack), claimable again after `delay_seconds`.

        The attempt counts as failed only if `error` is given.

        Raises:
            StaleClaim: The lease has ended.

        """
        request = self._lease_request(event_id, claim_generation, Release(delay_seconds, error))
        recover = _recover_if_stale("released", api_types.ReleaseResult(status="pending"))
        return Call(request, _parser(api_types.ReleaseResult), recover)

    def reject(
        self, event_id: str, claim_generation: int, *, reason: str
    ) -> Call[api_types.RejectResult]:
        """Move an event to quarantine. Raises StaleClaim if the lease has ended."""
        request = self._lease_request(event_id, claim_generation, Reject(reason))
        recover = _recover_if_stale("quarantined", api_types.RejectResult())
        return Call(request, _parser(api_types.RejectResult), recover)

    def renew(
        self,
        event_id: str,
        claim_generation: int,
        *,
        lease_seconds: int | None = None,
        progress: Mapping[str, Any] | None = None,
    ) -> Call[api_types.RenewResult]:
        """Extend a lease, and optionally report `progress` (a JSON object of at most 4 KiB).

        Raises:
            StaleClaim: The lease has ended.

        """
        request = self._lease_request(event_id, claim_generation, Renew(lease_seconds, progress))
        return Call(request, _parser(api_types.RenewResult, sent_at=_get_sent_at))

    def settle(self, settlements: Sequence[Settlement]) -> Call[tuple[api_types.SettleResult, ...]]:
        """Settle or renew up to 1,000 events. Each can fail alone, so check every result's `error`."""
        request = _post(self._path("inbox/settle"), **_group_by_operation(settlements))
        return Call(request, _parse_settled)

    def turn(
        self,
        settlements: Sequence[Settlement] = (),
        *,
        memory: Sequence[MemoryWrite] = (),
        publish: Sequence[Publication] = (),
        projects: Sequence[str] = (),
        idempotency_key: str | None = None,
    ) -> Call[api_types.TurnResult]:
        """Settle events, write memory and publish in one transaction.

        Args:
            settlements: The acks, releases and rejects.
            memory: The memory writes.
            publish: The messages to publish.
            projects: The projects of the settled events, to request a token with their scopes.
            idempotency_key: A repeat with the same key returns the first response.

        Raises:
            TurnConflict: The server rejected a part, and applied nothing.

        """
        body = _group_by_operation(settlements)
        publish = fill_in_cause(publish, get_handler_context().causation_id)
        if memory:
            body["memory"] = [write.as_json() for write in memory]
        if publish:
            body["publish"] = [publication.as_json() for publication in publish]
        request = Request(
            method="POST",
            path=self._path("inbox/turn"),
            body=body,
            headers={"idempotency-key": idempotency_key or generate_key()},
            scope=get_turn_scope(memory, publish, projects),
            probe=self._probe_request(),
        )

        def in_project(project: str) -> Call[api_types.TurnResult]:
            return self.turn(
                settlements,
                memory=memory,
                publish=fill_in_project(publish, project),
                projects=projects,
                idempotency_key=idempotency_key,
            )

        parse = _parser(api_types.TurnResult, replayed=_is_replayed)
        return Call(request, parse, in_project=in_project if _lacks_project(publish) else None)

    def memory_get(self, project: str, key: str) -> Call[api_types.MemoryEntry]:
        """Return an entry of the agent's own memory. Raises NotFound if the key does not exist."""
        return Call(_get(self._memory_path(None, project, key)), _parser(api_types.MemoryEntry))

    def memory_put(
        self,
        project: str,
        key: str,
        value: Any,
        *,
        if_version: int | None = None,
        agent_id: str | None = None,
        notify: bool = False,
    ) -> Call[api_types.MemoryEntry]:
        """Set a memory key and return the new entry.

        Args:
            project: The project that the key belongs to.
            key: The key.
            value: Any JSON value. None stores null and does not delete the key.
            if_version: Write only if the key is at this version. 0 means that it must not exist.
            agent_id: The name or ID of another agent to write to, with the ``peer_memory`` grant.
            notify: Send the agent an event, even for a write to its own memory.

        Raises:
            VersionConflict: The key is at another version. After a retry, that may be your write.

        """
        return self._write_memory(
            "PUT", project, key, {"value": value}, if_version, agent_id, notify=notify
        )

    def memory_patch(
        self,
        project: str,
        key: str,
        merge: Mapping[str, Any],
        *,
        if_version: int | None = None,
        agent_id: str | None = None,
        notify: bool = False,
    ) -> Call[api_types.MemoryEntry]:
        """Apply a JSON merge patch (RFC 7396) to a key. The options are those of `memory_put`."""
        return self._write_memory(
            "PATCH", project, key, {"merge": merge}, if_version, agent_id, notify=notify
        )

    def memory_delete(
        self,
        project: str,
        key: str,
        *,
        if_version: int | None = None,
        agent_id: str | None = None,
        notify: bool = False,
    ) -> Call[api_types.MemoryEntry]:
        """Delete a key, or raise NotFound. The options are those of `memory_put`."""
        return self._write_memory("DELETE", project, key, None, if_version, agent_id, notify=notify)

    def memory_list(
        self,
        after_revision: int | None = None,
        *,
        limit: int | None = None,
        projects: Sequence[str] | None = None,
    ) -> Call[api_types.MemoryChanges]:
        """Return a page of the keys that changed after a revision, including deleted keys.

        Raises:
            RevisionGone: The revision is too old. Fetch the state again.

        """
        path = self._path("memory")
        request = _get(path, after_revision=after_revision, limit=limit, projects=projects)
        return Call(request, _parser(api_types.MemoryChanges))

    def publish(
        self, publication: Publication, *, idempotency_key: str | None = None
    ) -> Call[api_types.PublishResult]:
        """Publish a message to all its recipients or to none, and return the new events.

        Args:
            publication: The message and its recipients.
            idempotency_key: At most 128 characters. Derive it from your own operation, so that a
                repeat after a crash publishes only once. The default is a random key.

        Raises:
            ConfigurationError: The project is missing, and the client has no default project.
            RecipientRefused: A recipient is unknown or not in the project.
            InboxFull: A recipient's inbox is at its limit.
            IdempotencyKeyReused: The key was already used with a different message.

        """
        return _publish(EVENTS_PATH, publication, idempotency_key)

    def publish_many(
        self, publications: Sequence[Publication], *, idempotency_key: str | None = None
    ) -> Call[api_types.PublishResult]:
        """Publish several messages like `publish`, in order and in one transaction."""
        return _publish(EVENTS_PATH, publications, idempotency_key)

    def publish_to(
        self, agent_id: str, publication: Publication, *, idempotency_key: str | None = None
    ) -> Call[api_types.PublishResult]:
        """Publish like `publish`, to one agent by name or ID. Leave `publication.recipients` empty."""
        path = self._path("events", agent_id)
        return _publish(path, publication, idempotency_key)

    def receipt(
        self, event_id: str, *, wait_seconds: int | None = None, project: str | None = None
    ) -> Call[api_types.Receipt]:
        """Return the status and result of an event that this client published. Raises NotFound.

        Args:
            event_id: The event's ID.
            wait_seconds: Wait up to this long (at most 30) for the event to be completed,
                quarantined, cancelled or expired.
            project: The event's project. Only an agent without the read scope needs it.

        """
        path = f"{EVENTS_PATH}/{_segment(event_id, 'event_id')}"
        return Call(_get_outcome(path, wait_seconds, project), _parser(api_types.Receipt))

    def receipts(
        self,
        *,
        correlation_id: str | None = None,
        recipient: str | None = None,
        limit: int | None = None,
        page_token: str | None = None,
    ) -> Call[api_types.ReceiptPage]:
        """Return a page of this client's receipts, selected by correlation ID or by recipient."""
        request = _get(
            EVENTS_PATH,
            correlation_id=correlation_id,
            recipient=recipient,
            limit=limit,
            page_token=page_token,
        )
        return Call(request, _parser(api_types.ReceiptPage))

    def cancel(
        self, event_id: str, *, reason: str, project: str | None = None
    ) -> Call[api_types.CancelResult]:
        """Cancel an event that this client published. An agent passes `project` to get the scope.

        Raises:
            EventFinal: The event is already in a final state.

        """
        request = _post(f"{EVENTS_PATH}/{_segment(event_id, 'event_id')}/cancel", reason=reason)
        scope = _get_publish_scope(project)
        return Call(replace(request, scope=scope), _parser(api_types.CancelResult))

    def agents(
        self, *, project: str | None = None, capability: str | None = None
    ) -> Call[tuple[api_types.DirectoryEntry, ...]]:
        """Return the agents that this client may publish to, from all pages of the directory.

        Args:
            project: Return only agents of this project.
            capability: Return only agents that have this capability.

        """
        request = _get("/api/v1/agents", project=project, capability=capability)
        return _with_publish_scope(_list_all(request, "agents", api_types.DirectoryEntry), project)

    def assign(
        self,
        payload: Mapping[str, Any],
        *,
        capability: str | None = None,
        candidates: Sequence[str] | None = None,
        project: str | None = None,
        policy: str | None = None,
        sticky_key: str | None = None,
        deadline_seconds: float | None = None,
        unread_timeout_seconds: float | None = None,
        max_candidates: int | None = None,
        causation_id: str | None = None,
        report: Sequence[str] = (),
        idempotency_key: str | None = None,
    ) -> Call[api_types.Assignment]:
        """Send a task to one suitable agent. The state is ``unroutable`` if there is none.

        Args:
            payload: A JSON object.
            capability: A capability that the agent must have.
            candidates: The names or IDs of the agents to choose from.
            project: The default is the only project in which the client may publish.
            policy: ``least_loaded`` (the default), ``sticky`` or ``in_order``.
            sticky_key: With ``sticky``, tasks with the same key go to the same agent.
            deadline_seconds: The assignment expires if it is still waiting after this time.
            unread_timeout_seconds: The task moves on if its agent does not claim it in this time.
            max_candidates: Give up after this many agents have failed. The default is 2.
            causation_id: The default is the event that is being handled.
            report: The states that send the assigning agent a ``delivery_report`` event: completed,
                unroutable, cancelled or expired.
            idempotency_key: A repeat with the same key returns the first assignment.

        Raises:
            RecipientRefused: A candidate is unknown or not in the project.
            InboxFull: The chosen agent's inbox is at its limit.

        """
        body = _body(
            payload=payload,
            capability=capability,
            candidates=None if candidates is None else _list_names(candidates),
            policy=policy,
            sticky_key=sticky_key,
            deadline_seconds=deadline_seconds,
            unread_timeout_seconds=unread_timeout_seconds,
            max_candidates=max_candidates,
            report=sorted(_list_names(report)) or None,
            causation_id=causation_id or get_handler_context().causation_id,
        )
        request = _create(ASSIGNMENTS_PATH, body, idempotency_key)
        return _in_project(Call(request, _parser(api_types.Assignment)), project)

    def assignment(
        self, assignment_id: str, *, wait_seconds: int | None = None, project: str | None = None
    ) -> Call[api_types.Assignment]:
        """Return an assignment. The options are those of `receipt`. Raises NotFound."""
        path = f"{ASSIGNMENTS_PATH}/{_segment(assignment_id, 'assignment_id')}"
        return Call(_get_outcome(path, wait_seconds, project), _parser(api_types.Assignment))

    def cancel_assignment(
        self, assignment_id: str, *, reason: str, project: str | None = None
    ) -> Call[api_types.Assignment]:
        """Cancel an assignment. If an agent holds it, the state stays ``assigned`` until it stops.

        `project` is as for `post`.

        Raises:
            EventFinal: The assignment has already ended.

        """
        path = f"{ASSIGNMENTS_PATH}/{_segment(assignment_id, 'assignment_id')}/cancel"
        call = Call(_post(path, reason=reason), _parser(api_types.Assignment))
        return _with_publish_scope(call, project)

    def create_room(
        self,
        name: str,
        members: Sequence[str] = (),
        *,
        project: str | None = None,
        idempotency_key: str | None = None,
    ) -> Call[api_types.Room]:
        """Create a room. `members` are names or IDs, and an agent that creates a room joins it.

        Raises:
            RecipientRefused: A member is unknown or not in the project.

        """
        body = {"name": name, "members": _list_names(members)}
        request = _create(ROOMS_PATH, body, idempotency_key)
        return _in_project(Call(request, _parser(api_types.Room)), project)

    def rooms(self) -> Call[tuple[api_types.Room, ...]]:
        """Return all rooms that this client may read, oldest first and without their members."""
        return _list_all(_get(ROOMS_PATH), "rooms", api_types.Room)

    def room(self, room_id: str) -> Call[api_types.Room]:
        """Return a room with its members. Raises NotFound, also if the agent is not a member."""
        return Call(_get(_room_path(room_id)), _parser(api_types.Room))

    def add_room_member(
        self, room_id: str, agent: str, *, project: str | None = None
    ) -> Call[api_types.Room]:
        """Add an agent to a room, by name or ID. `project` is as for `post`."""
        return self._change_member("PUT", room_id, agent, project)

    def remove_room_member(
        self, room_id: str, agent: str, *, project: str | None = None
    ) -> Call[api_types.Room]:
        """Remove an agent from a room, by name or ID. `project` is as for `post`."""
        return self._change_member("DELETE", room_id, agent, project)

    def post(
        self,
        room_id: str,
        content: str | Mapping[str, Any],
        *,
        project: str | None = None,
        causation_id: str | None = None,
        idempotency_key: str | None = None,
    ) -> Call[api_types.Post]:
        """Post to a room. Every other member gets a ``meeting_room_post`` event.

        Args:
            room_id: The room's ID.
            content: A string or a JSON object. It must not be empty.
            project: The room's project. Without it, an agent first looks up its projects.
            causation_id: The default is the event that is being handled.
            idempotency_key: A repeat with the same key returns the first post.

        Raises:
            NotFound: The room does not exist, or the agent is not a member.
            InboxFull: A member's inbox is at its limit. Nothing was posted.

        """
        cause = causation_id or get_handler_context().causation_id
        body = _body(content=content, causation_id=cause)
        request = _create(f"{_room_path(room_id)}/posts", body, idempotency_key)
        return _with_publish_scope(Call(request, _parser(api_types.Post)), project)

    def posts(
        self, room_id: str, after: int | None = None, *, limit: int | None = None
    ) -> Call[api_types.PostPage]:
        """Return a page of the posts after the number `after`, and mark those up to it as read."""
        request = _get(f"{_room_path(room_id)}/posts", after=after, limit=limit)
        return Call(request, _parser(api_types.PostPage))

    def create_schedule(
        self,
        name: str,
        cron: str,
        event: Publication,
        *,
        timezone: str = "UTC",
        coalesce: bool = True,
        idempotency_key: str | None = None,
    ) -> Call[api_types.CreatedSchedule]:
        """Publish an event again and again, at the times that a cron expression gives.

        Args:
            name: A label. It does not have to be unique.
            cron: Minute, hour, day of month, month and day of week, such as ``0 9 * * MON-FRI``.
            event: The event and its recipients. It cannot have `idempotency_key`, `supersedes_key`,
                `available_at`, `delay_seconds` or `expires_at`, and has no default `causation_id`.
            timezone: The IANA time zone of `cron`.
            coalesce: Whether an occurrence cancels the earlier ones that are still pending.
            idempotency_key: A repeat with the same key returns the first schedule.

        Raises:
            ValidationFailed: The expression, the time zone or the event is invalid.
            RecipientRefused: A recipient is unknown or not in the project.

        """
        timing = {"name": name, "cron": cron, "timezone": timezone, "coalesce": coalesce}
        request = _create(SCHEDULES_PATH, timing, idempotency_key)

        def build(project: str | None) -> Call[api_types.CreatedSchedule]:
            body = {**timing, "event": replace(event, project=project).as_json()}
            return Call(
                replace(request, body=body, scope=_get_publish_scope(project)),
                _parser(api_types.CreatedSchedule),
                in_project=build if project is None else None,
            )

        return build(event.project)

    def schedules(self, *, project: str | None = None) -> Call[tuple[api_types.Schedule, ...]]:
        """Return the schedules that this client created, oldest first and without their events.

        Only an agent without the read scope needs `project`, here and in the methods below.
        """
        call = _list_all(_get(SCHEDULES_PATH), "schedules", api_types.Schedule)
        return replace(_with_publish_scope(call, project), accepts_read_scope=True)

    def schedule(self, schedule_id: str, *, project: str | None = None) -> Call[api_types.Schedule]:
        """Return a schedule with its event. Raises NotFound, also if another client created it."""
        call = Call(_get(_schedule_path(schedule_id)), _parser(api_types.Schedule))
        return replace(_with_publish_scope(call, project), accepts_read_scope=True)

    def pause_schedule(
        self, schedule_id: str, *, project: str | None = None
    ) -> Call[api_types.Schedule]:
        """Stop a schedule from publishing until it is resumed."""
        return _set_paused(schedule_id, project, paused=True)

    def resume_schedule(
        self, schedule_id: str, *, project: str | None = None
    ) -> Call[api_types.Schedule]:
        """Resume a schedule with its next occurrence in the future, and clear `paused_reason`."""
        return _set_paused(schedule_id, project, paused=False)

    def delete_schedule(
        self, schedule_id: str, *, project: str | None = None
    ) -> Call[api_types.DeletedSchedule]:
        """Delete a schedule. Its events stay in their inboxes. Raises NotFound."""
        deleted = api_types.DeletedSchedule(schedule_id=schedule_id)
        call = Call(
            Request(method="DELETE", path=_schedule_path(schedule_id)),
            _parser(api_types.DeletedSchedule),
            recover=lambda error: deleted if isinstance(error, NotFound) else None,
        )
        return replace(_with_publish_scope(call, project), accepts_read_scope=True)

    def register_webhook(
        self,
        url: str,
        secret: str,
        *,
        projects: Sequence[str],
        mode: str = "deliver",
        max_in_flight: int | None = None,
        idempotency_key: str | None = None,
    ) -> Call[api_types.Webhook]:
        """Register a webhook. It receives events after a tenant admin has approved it.

        Args:
            url: The HTTPS URL. It must already be running, because the server sends a challenge.
            secret: The signing secret, of at least 32 bytes.
            projects: The projects to cover. The agent needs the callback scope in each.
            mode: ``deliver`` posts the events, and ``notify`` posts only notifications.
            max_in_flight: The maximum number of deliveries in progress at once.
            idempotency_key: A repeat with the same key returns the first webhook.

        Raises:
            ApiError: The URL is not allowed, or the endpoint failed the challenge.

        """
        slugs = _list_names(projects)
        body = _body(url=url, secret=secret, mode=mode, projects=slugs, max_in_flight=max_in_flight)
        request = _create(self._path("callbacks"), body, idempotency_key)
        return Call(_with_callback_scope(request, *slugs), _parser(api_types.Webhook))

    def webhooks(self, *, project: str) -> Call[tuple[api_types.Webhook, ...]]:
        """Return the agent's webhooks. `project` is any in which it has the callback scope."""
        request = _with_callback_scope(_get(self._path("callbacks")), project)
        return _list_all(request, "callbacks", api_types.Webhook)

    def remove_webhook(self, callback_id: str, *, project: str) -> Call[api_types.RemovedWebhook]:
        """Remove a webhook, or raise NotFound. `project` is as for `webhooks`."""
        path = self._path(f"callbacks/{_segment(callback_id, 'callback_id')}")
        removed = api_types.RemovedWebhook(callback_id=callback_id)
        return Call(
            _with_callback_scope(Request(method="DELETE", path=path), project),
            _parser(api_types.RemovedWebhook),
            recover=lambda error: removed if isinstance(error, NotFound) else None,
        )

    def _change_member(
        self, method: str, room_id: str, agent: str, project: str | None
    ) -> Call[api_types.Room]:
        path = f"{_room_path(room_id)}/members/{_segment(agent, 'agent')}"
        call = Call(Request(method=method, path=path), _parser(api_types.Room))
        return _with_publish_scope(call, project)

    def _path(self, suffix: str, agent_id: str | None = None) -> str:
        owner = (
            self._session.require_agent_id() if agent_id is None else _segment(agent_id, "agent_id")
        )
        return f"/api/v1/agents/{owner}/{suffix}"

    def _memory_path(self, agent_id: str | None, project: str, key: str) -> str:
        return self._path(f"memory/{_segment(project, 'project')}/{_segment(key, 'key')}", agent_id)

    def _probe_request(self) -> Request:
        """Return an empty settlement. Unlike a renewal, it cannot change the length of a lease."""
        return _post(self._path("inbox/settle"))

    def _lease_request(
        self, event_id: str, generation: int, action: Ack | Release | Reject | Renew
    ) -> Request:
        path = self._path(f"inbox/{_segment(event_id, 'event_id')}/{_OPERATIONS[type(action)]}")
        probe = self._probe_request() if isinstance(action, Ack) else None
        return Request(
            method="POST", path=path, body=_encode_action(generation, action), probe=probe
        )

    def _write_memory(
        self,
        method: str,
        project: str,
        key: str,
        body: Mapping[str, Any] | None,
        if_version: int | None,
        agent_id: str | None,
        *,
        notify: bool,
    ) -> Call[api_types.MemoryEntry]:
        headers: dict[str, str] = {}
        if if_version is not None:
            headers = {"if-match": f'"{if_version}"'} if if_version else {"if-none-match": "*"}
        owner = agent_id or self._session.agent_id
        is_own = owner in ("me", self._session.credentials.principal_id)
        # The response has the value only if the token may read it.
        own_scope = f"agent:{project}:memory agent:{project}:read?"
        request = Request(
            method=method,
            path=self._memory_path(agent_id, project, key),
            query=(("notify", "true"),) if notify else (),
            body=body,
            headers=headers,
            scope=own_scope if is_own else f"agent:{project}:peer_memory",
        )
        return Call(request, _parser(api_types.MemoryEntry))


def generate_key() -> str:
    """Return 128 random bits as hex, for an idempotency key or a claim ID."""
    return secrets.token_hex(16)


def get_turn_scope(
    memory: Sequence[MemoryWrite], publish: Sequence[Publication], projects: Sequence[str]
) -> str | None:
    """Return the scopes for all parts of a turn, or None if the default token is enough."""
    if not memory and not publish:
        return None
    scopes = {f"agent:{project}:claim" for project in projects}
    scopes |= {f"agent:{write.project}:memory" for write in memory}
    scopes |= {f"agent:{publication.project}:publish" for publication in publish}
    return " ".join(sorted(scopes))


def _publish(
    path: str, content: Publication | Sequence[Publication], key: str | None
) -> Call[api_types.PublishResult]:
    cause, header_key = get_handler_context().causation_id, key or generate_key()
    is_single = isinstance(content, Publication)
    publications = [content] if isinstance(content, Publication) else content
    if key and cause and is_single:
        (item,) = publications
        if item.causation_id is None and item.idempotency_key is None:
            # The header's key compares the whole body. The field ignores `causation_id`, so the
            # handlers of two events can still publish the same message only once.
            publications, header_key = [replace(item, idempotency_key=key)], generate_key()
    publications = fill_in_cause(publications, cause)
    parse = _parser(
        api_types.PublishResult, replayed=_is_replayed, idempotency_key=lambda _: key or header_key
    )

    def build(items: Sequence[Publication]) -> Call[api_types.PublishResult]:
        events = [item.as_json() for item in items]
        request = _create(path, events[0] if is_single else {"events": events}, header_key)
        return Call(replace(request, scope=get_turn_scope((), items, ())), parse)

    call = build(publications)
    if not _lacks_project(publications):
        return call
    return replace(call, in_project=lambda project: build(fill_in_project(publications, project)))


def fill_in_project(publications: Sequence[Publication], project: str) -> list[Publication]:
    """Return the publications, with `project` set on those that name none."""
    return [
        replace(item, project=project) if item.project is None else item for item in publications
    ]


def fill_in_cause(publications: Sequence[Publication], event_id: str | None) -> list[Publication]:
    """Return the publications, with `causation_id` set to `event_id` on those that have none."""
    return [
        replace(item, causation_id=event_id) if event_id and item.causation_id is None else item
        for item in publications
    ]


def _in_project(call: Call[T], project: str | None) -> Call[T]:
    """Return the call with `project`, or the default project, in its body and its token's scope."""
    if project is None:
        return replace(call, in_project=partial(_in_project, call))
    body = {"project": project, **(call.request.body or {})}
    request = replace(call.request, body=body, scope=_get_publish_scope(project))
    return replace(call, request=request)


def _with_publish_scope(call: Call[T], project: str | None) -> Call[T]:
    """Return the call with the publish scope of `project`, or else of all the client's projects."""
    request = replace(call.request, scope=_get_publish_scope(project))
    return replace(call, request=request, needs_publish_scopes=not project)


def _with_callback_scope(request: Request, *projects: str) -> Request:
    return replace(request, scope=" ".join(f"agent:{project}:callback" for project in projects))


def _get_publish_scope(project: str | None) -> str | None:
    return f"agent:{project}:publish" if project else None


def _list_all(request: Request, name: str, kind: type[T]) -> Call[tuple[T, ...]]:
    """Return a call that collects the items in the field `name` of all pages."""

    def page_after(earlier: tuple[T, ...], token: str | None) -> Call[tuple[T, ...]]:
        page: dict[str, Any] = {}

        def parse(response: Response) -> tuple[T, ...]:
            page.update(parse_json_body(response))
            if not isinstance(page.get(name), list):
                raise UnexpectedResponse(f"The response has no {name!r} list.")
            return (*earlier, *(api_types.decode(kind, item) for item in page[name]))

        def next_page(items: tuple[T, ...]) -> Call[tuple[T, ...]] | None:
            following = page.get("next_page_token")
            return page_after(items, following) if following else None

        query = request.query + _query(limit=LIST_PAGE_SIZE, page_token=token)
        return Call(replace(request, query=query), parse, next_page=next_page)

    return page_after((), None)


def _lacks_project(publications: Sequence[Publication]) -> bool:
    return any(publication.project is None for publication in publications)


def _fetch_default_project(session: ApiSession) -> Exchange[str]:
    """Return the only project in which the client may publish. The server is asked only once."""
    if session.shared.default_project is None:
        projects = yield from _fetch_publishable_projects(
            session, "The event does not name a project."
        )
        if len(projects) > 1:
            raise ProjectRequired(
                f"The event does not name a project, and {session.credentials.principal_id} is "
                f"allowed to publish in several projects: {', '.join(projects[:10])}."
            )
        session.shared.default_project = projects[0]
    return session.shared.default_project


def _fetch_publishable_projects(session: ApiSession, reason: str) -> Exchange[tuple[str, ...]]:
    """Return the projects in which the client may publish. `reason` starts an error's message."""
    try:
        listed = yield from Call(_get(PROJECTS_PATH), _parser(_ProjectList)).exchange(session)
    except InvalidScope as error:
        raise ProjectRequired(
            f"{reason} The default project cannot be looked up, because this agent has no read or "
            "claim scope."
        ) from error
    if not listed.projects:
        raise PublishScopeMissing(
            f"{session.credentials.principal_id} may not publish in any project. Ask an"
            " administrator for the publish scope."
        )
    return listed.projects


@dataclass(frozen=True, slots=True)
class _ProjectList:
    projects: tuple[str, ...]


def _get(path: str, **parameters: object) -> Request:
    return Request(method="GET", path=path, query=_query(**parameters))


def _post(path: str, **fields: object) -> Request:
    return Request(method="POST", path=path, body=_body(**fields))


def _create(path: str, body: Mapping[str, Any], idempotency_key: str | None) -> Request:
    headers = {"idempotency-key": idempotency_key or generate_key()}
    return Request(method="POST", path=path, body=body, headers=headers)


def _get_outcome(path: str, wait_seconds: int | None, project: str | None) -> Request:
    return Request(
        method="GET",
        path=path,
        query=_query(wait_seconds=wait_seconds),
        scope=_get_publish_scope(project),
        hold_seconds=wait_seconds or 0.0,
    )


def _room_path(room_id: str) -> str:
    return f"{ROOMS_PATH}/{_segment(room_id, 'room_id')}"


def _schedule_path(schedule_id: str) -> str:
    return f"{SCHEDULES_PATH}/{_segment(schedule_id, 'schedule_id')}"


def _set_paused(schedule_id: str, project: str | None, *, paused: bool) -> Call[api_types.Schedule]:
    request = Request(method="PATCH", path=_schedule_path(schedule_id), body={"paused": paused})
    return _with_publish_scope(Call(request, _parser(api_types.Schedule)), project)


def _list_names(names: Sequence[str]) -> list[str]:
    return [names] if isinstance(names, str) else list(names)


def _body(**fields: object) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}


def _query(**parameters: object) -> tuple[tuple[str, str], ...]:
    def to_text(value: object) -> str:
        if isinstance(value, Iterable) and not isinstance(value, str):
            return ",".join(map(str, value))
        return str(value)

    return tuple((name, to_text(value)) for name, value in _body(**parameters).items())


def _segment(value: str, name: str) -> str:
    """Return `value` as one path segment. Empty and dot segments would name another resource."""
    if not value or value in (".", ".."):
        raise ConfigurationError(f"{name} must not be {value!r}.")
    return quote(value, safe="")


def _encode_action(generation: int, action: Ack | Release | Reject | Renew) -> dict[str, Any]:
    match action:
        case Ack():
            fields = _body(result=to_json_value(action.result, "result"))
        case Release():
            fields = _body(delay_seconds=action.delay_seconds)
            if error := action.error:
                outcome = str(error.outcome)
                fields["error"] = {"code": error.code, "message": error.message, "outcome": outcome}
        case Reject():
            fields = _body(reason=action.reason)
        case Renew():
            fields = _body(lease_seconds=action.lease_seconds, progress=action.progress)
    return {"claim_generation": generation, **fields}


def _group_by_operation(settlements: Sequence[Settlement]) -> dict[str, Any]:
    groups: dict[str, Any] = {}
    for item in settlements:
        fields = {"event_id": item.event_id, **_encode_action(item.claim_generation, item.action)}
        groups.setdefault(_OPERATIONS[type(item.action)], []).append(fields)
    return groups


def _parser(kind: type[T], **extra: Callable[[Response], Any]) -> Callable[[Response], T]:
    """Return a function that decodes a response. `extra` computes fields that are not in the body."""

    def parse(response: Response) -> T:
        fields = parse_json_body(response)
        # A gateway's JSON would decode into any type whose fields all have defaults.
        if not response.headers.get("restante-version") and not any(
            name in fields for name in getattr(kind, "__dataclass_fields__", ())
        ):
            raise parse_error(response.status, response.headers, response.content)
        return api_types.decode(kind, fields, {name: get(response) for name, get in extra.items()})

    return parse


def _parse_settled(response: Response) -> tuple[api_types.SettleResult, ...]:
    body = parse_json_body(response)
    return decode_results(body.get("results") if isinstance(body, dict) else None)


def decode_results(items: object) -> tuple[api_types.SettleResult, ...]:
    """Decode the `results` of a batch of settlements, with each problem as an exception."""
    if not isinstance(items, list):
        raise UnexpectedResponse("The response has no 'results' list.")
    results = []
    for item in items:
        result = api_types.decode(api_types.SettleResult, item)
        if isinstance(problem := item.get("problem"), dict):
            error = build_api_error(problem, status=int(problem.get("status") or 409))
            result = replace(result, status=None, error=error)
        results.append(result)
    return tuple(results)


def _recover_if_stale(reason: str, result: T) -> Callable[[ApiError], T | None]:
    # Only the lease holder can end a lease for this reason, so the earlier attempt succeeded.
    return lambda error: (
        result if isinstance(error, StaleClaim) and error.reason == reason else None
    )


def _get_sent_at(response: Response) -> float:
    return response.sent_at


def _is_replayed(response: Response) -> bool:
    return response.headers.get("idempotency-replayed", "").lower() == "true"
