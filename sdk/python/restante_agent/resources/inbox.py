"""Read an inbox without claiming its events."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from restante_agent.resources.base import (
    Call,
    build_get,
    build_parser,
    build_post,
    quote_segment,
    with_publish_scope,
)
from restante_agent.resources.endpoints import Mode, Resource, Unsent, endpoint
from restante_agent.resources.publishing import EVENTS_PATH
from restante_agent.types import CancelResult, CommitResult, EventDetail, Page, State, Stats


class Inbox(Resource[Mode]):
    """The counts, the snapshot and the cursor of this agent's inbox."""

    @endpoint
    def commit(self, through_cursor: int, *, epoch: str | None = None) -> Call[CommitResult]:
        """Complete up to 1,000 pending, never claimed events at or below `through_cursor`.

        Args:
            through_cursor: The sequence number of the last event that you processed.
            epoch: The `epoch` of the page that the cursor came from. It changes when the server's
                database is restored, after which the cursor may cover events that you have not read.
                Without it, the server skips this check.

        Raises:
            CursorGone: `epoch` is not the inbox's current epoch. Nothing was completed.
            ValidationFailed: `through_cursor` is above the inbox's last sequence number.

        """
        request = build_post(self._path("inbox/commit"), through_cursor=through_cursor, epoch=epoch)
        return Call(request, build_parser(CommitResult))

    @endpoint
    def stats(
        self, *, projects: Sequence[str] | None = None, last_claim: bool = False
    ) -> Call[Stats]:
        """Return the inbox's counts, optionally only for `projects`.

        With `last_claim`, the result also has `last_claimed_at`.

        Raises:
            InsufficientScope: The token lacks the ``read`` scope, or lacks it in one of `projects`.

        """
        flag = "true" if last_claim else None
        request = build_get(self._path("inbox/stats"), projects=projects, last_claim=flag)
        return Call(request, build_parser(Stats))

    @endpoint
    def state(
        self, url: str | None = None, *, limit: int | None = None, page_token: str | None = None
    ) -> Call[State]:
        """Return a page of the snapshot to resume from. `url` is `CursorGone.state_url`.

        Raises:
            BadRequest: `page_token` is invalid.
            UnexpectedResponse: `url` points to another server. Nothing was sent.

        """
        path = self.session.to_local_path(url) if url else self._path("state")
        return Call(build_get(path, limit=limit, page_token=page_token), build_parser(State))


class Events(Resource[Mode]):
    """Read this agent's events without claiming them, or cancel one that you published."""

    @endpoint
    def list(
        self,
        after_cursor: int | None = None,
        *,
        limit: int | None = None,
        projects: Sequence[str] | None = None,
        status: str | None = None,
        wait_seconds: int | None = None,
        epoch: str | None = None,
    ) -> Call[Page]:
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
        request = build_get(
            self._path("inbox"),
            wait_seconds=wait_seconds,
            after_cursor=after_cursor,
            limit=limit,
            projects=projects,
            status=status,
            epoch=epoch,
        )
        request = replace(request, hold_seconds=wait_seconds or 0.0)
        return Call(request, build_parser(Page, etag=lambda response: response.headers.get("etag")))

    @endpoint
    def list_if_changed(
        self, /, etag: str, after_cursor: int | None = None, **options: Any
    ) -> Call[Page | None]:
        """Return a page like `list`, with its options, or None if the page still has this `etag`.

        Raises:
            CursorGone: The cursor or the epoch is no longer valid.

        """
        call = Events[Unsent](self.session).list(after_cursor, **options)
        request = replace(call.request, headers={"if-none-match": etag})
        return Call(
            request, lambda response: None if response.status == 304 else call.parse(response)
        )

    @endpoint
    def get(self, event_id: str) -> Call[EventDetail]:
        """Return an event with its result, last error and history. Raises NotFound."""
        path = self._path(f"inbox/{quote_segment(event_id, 'event_id')}")
        return Call(build_get(path), build_parser(EventDetail))

    @endpoint
    def cancel(
        self, event_id: str, *, reason: str | None = None, project: str | None = None
    ) -> Call[CancelResult]:
        """Cancel an event that this client published. `project` is as for `rooms.post`.

        Raises:
            EventFinal: The event is already in a final state.

        """
        request = build_post(
            f"{EVENTS_PATH}/{quote_segment(event_id, 'event_id')}/cancel", reason=reason
        )
        return with_publish_scope(Call(request, build_parser(CancelResult)), project)
