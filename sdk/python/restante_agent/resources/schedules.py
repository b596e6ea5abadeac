"""Create, read, update, pause and delete schedules."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from restante_agent._internal.http import Request
from restante_agent.errors import NotFound
from restante_agent.resources.base import (
    Call,
    build_body,
    build_create,
    build_get,
    build_parser,
    get_publish_scope,
    list_all,
    quote_segment,
    with_publish_scope,
)
from restante_agent.resources.endpoints import Mode, Resource, endpoint
from restante_agent.types import CreatedSchedule, DeletedSchedule, Schedule
from restante_agent.types.publishing import (
    PublicationLike,
    to_publication,
    with_default_type,
)

SCHEDULES_PATH = "/api/v1/schedules"


class Schedules(Resource[Mode]):
    """Cron schedules, which publish an event repeatedly. Each `schedule_id` can also be a name."""

    @endpoint
    def put(
        self,
        name: str,
        cron: str,
        event: PublicationLike,
        *,
        timezone: str = "UTC",
        coalesce: bool = True,
    ) -> Call[Schedule]:
        """Create or update the schedule with this name, so that a program can do so at each start.

        >>> client.schedules.put("daily", "0 9 * * *", {"to": "reviewer", "payload": {}})

        A paused schedule stays paused, and an unchanged one keeps its next time. The arguments are
        those of `schedules.create`.

        Raises:
            ValidationFailed: The expression, the time zone or the event is invalid.
            RecipientRefused: A recipient is unknown or not in the project.

        """
        publication = with_default_type(to_publication(event))
        body = build_body(
            cron=cron, timezone=timezone, coalesce=coalesce, event=publication.as_json()
        )
        request = Request(method="PUT", path=_schedule_path(name, "name"), body=body)
        return Call(request, build_parser(Schedule))

    @endpoint
    def create(
        self,
        name: str,
        cron: str,
        event: PublicationLike,
        *,
        timezone: str = "UTC",
        coalesce: bool = True,
        idempotency_key: str | None = None,
    ) -> Call[CreatedSchedule]:
        """Publish an event again and again, at the times that a cron expression gives.

        >>> client.schedules.create("daily", "0 9 * * *", {"to": "reviewer", "payload": {}})

        Args:
            name: A name that none of this client's other schedules has.
            cron: Minute, hour, day of month, month and day of week, such as ``0 9 * * MON-FRI``.
            event: The event and its recipients. It cannot have `idempotency_key`, `supersedes_key`,
                `available_at`, `delay_seconds` or `expires_at`, and has no default `causation_id`.
            timezone: The IANA time zone of `cron`.
            coalesce: Whether an occurrence cancels the earlier ones that are still pending.
            idempotency_key: A repeat with the same key returns the first schedule.

        Raises:
            ValidationFailed: The expression, the time zone or the event is invalid.
            ScheduleExists: The name is in use.
            RecipientRefused: A recipient is unknown or not in the project.

        """
        timing = {"name": name, "cron": cron, "timezone": timezone, "coalesce": coalesce}
        publication = with_default_type(to_publication(event))
        body = {**timing, "event": publication.as_json()}
        request = build_create(SCHEDULES_PATH, body, idempotency_key)
        scope = get_publish_scope(publication.project)
        return Call(replace(request, scope=scope), build_parser(CreatedSchedule))

    @endpoint
    def list(self, *, project: str | None = None) -> Call[tuple[Schedule, ...]]:
        """Return the schedules that this client created, oldest first and without their events.

        Here and in the methods below, `project` limits the token to that project.

        Raises:
            InsufficientScope: The token has neither the ``read`` nor the ``publish`` scope.
            InvalidScope: The client requested the ``publish`` scope for `project`, but is not granted it.

        """
        call = list_all(build_get(SCHEDULES_PATH), "schedules", Schedule)
        return with_publish_scope(call, project)

    @endpoint
    def get(self, schedule_id: str, *, project: str | None = None) -> Call[Schedule]:
        """Return a schedule with its event. Raises NotFound, also if another client created it."""
        call = Call(build_get(_schedule_path(schedule_id)), build_parser(Schedule))
        return with_publish_scope(call, project)

    @endpoint
    def update(
        self,
        schedule_id: str,
        *,
        cron: str | None = None,
        timezone: str | None = None,
        event: PublicationLike | None = None,
        project: str | None = None,
    ) -> Call[Schedule]:
        """Change the given parts of a schedule, and return it. A paused schedule stays paused.

        The arguments are those of `schedules.create`. `event` replaces the whole event.

        Raises:
            NotFound: The schedule does not exist, or another client created it.
            ValidationFailed: No change was given, or the expression, time zone or event is invalid.
            RecipientRefused: A recipient is unknown or not in the project.

        """
        timing = {"cron": cron, "timezone": timezone}
        if event is None:
            return _patch(schedule_id, project, **timing)
        publication = with_default_type(to_publication(event))
        if publication.project not in (None, project):  # A move needs the scopes of both projects.
            project = None
        return _patch(schedule_id, project, **timing, event=publication.as_json())

    @endpoint
    def pause(self, schedule_id: str, *, project: str | None = None) -> Call[Schedule]:
        """Stop a schedule from publishing until it is resumed.

        Raises:
            NotFound: The schedule does not exist, or another client created it.
            InsufficientScope: The token lacks the ``publish`` scope in the schedule's project.

        """
        return _patch(schedule_id, project, paused=True)

    @endpoint
    def resume(self, schedule_id: str, *, project: str | None = None) -> Call[Schedule]:
        """Resume a schedule with its next occurrence in the future, and clear `paused_reason`.

        Raises:
            NotFound: The schedule does not exist, or another client created it.
            InsufficientScope: The token lacks the ``publish`` scope in the schedule's project.

        """
        return _patch(schedule_id, project, paused=False)

    @endpoint
    def delete(self, schedule_id: str, *, project: str | None = None) -> Call[DeletedSchedule]:
        """Delete a schedule. Its events stay in their inboxes. Raises NotFound."""
        deleted = DeletedSchedule(schedule_id=schedule_id)
        call = Call(
            Request(method="DELETE", path=_schedule_path(schedule_id)),
            build_parser(DeletedSchedule),
            recover=lambda error: deleted if isinstance(error, NotFound) else None,
        )
        return with_publish_scope(call, project)


def _schedule_path(schedule_id: str, argument: str = "schedule_id") -> str:
    return f"{SCHEDULES_PATH}/{quote_segment(schedule_id, argument)}"


def _patch(schedule_id: str, project: str | None, **fields: Any) -> Call[Schedule]:
    request = Request(method="PATCH", path=_schedule_path(schedule_id), body=build_body(**fields))
    return with_publish_scope(Call(request, build_parser(Schedule)), project)
