"""The methods of A2A 1.0 (section 3.1)."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from flask import Response
from sqlalchemy.orm import Session

from blueprints.a2a.call import A2ACall
from blueprints.a2a.params import (
    GetTaskParams,
    ListTasksParams,
    SendParams,
    TaskParams,
    read_params,
)
from blueprints.a2a.stream import BlockingResponse, TaskFrames, follow_task
from blueprints.api_common.parsing import traceparent
from restante.a2a import listing, progress, send
from restante.a2a.agents import Channel
from restante.a2a.errors import PushNotSupported, UnsupportedOperation
from restante.a2a.tasks import Task
from restante.a2a.views import Json, read_task, serialize_task, serialize_tasks


def send_message(call: A2ACall) -> Response:
    """Send a message, and by default wait until the task ends or needs input."""
    params = _read_send_params(call)
    if params.configuration.return_immediately:
        return call.respond({"task": _send(call, params)[1]})
    body = partial(BlockingResponse, history_length=params.configuration.history_length)
    return follow_task(call, lambda: _send(call, params), body)


def send_streaming_message(call: A2ACall) -> Response:
    """Send a message, and stream the task until it ends or needs input."""
    params = _read_send_params(call)
    return follow_task(call, lambda: _send(call, params), TaskFrames)


def get_task(call: A2ACall) -> Response:
    """Return a task."""
    params = read_params(GetTaskParams, call.message.params)

    def load(session: Session, channel: Channel) -> Json:
        task, _ = read_task(session, channel, params.id)
        return serialize_task(session, task, params.history_length)

    return call.respond(call.run(load))


def list_tasks(call: A2ACall) -> Response:
    """Return a page of the caller's tasks with this agent."""
    params = read_params(ListTasksParams, call.message.params)
    task_filter = listing.TaskFilter(
        params.context_id, params.status, params.status_timestamp_after
    )

    def load(session: Session, channel: Channel) -> Json:
        page = listing.list_tasks(
            session, channel, task_filter, limit=params.page_size, token=params.page_token or None
        )
        tasks = serialize_tasks(
            session, page.tasks, params.history_length, include_artifacts=params.include_artifacts
        )
        return {
            "tasks": tasks,
            "nextPageToken": page.next_page_token or "",
            "pageSize": params.page_size,
            "totalSize": page.total,
        }

    return call.respond(call.run(load))


def cancel_task(call: A2ACall) -> Response:
    """Cancel a task and return it."""
    params = read_params(TaskParams, call.message.params)

    def cancel(session: Session, channel: Channel) -> Json:
        return serialize_task(session, progress.cancel_task(session, channel, params.id))

    return call.respond(call.run(cancel))


def subscribe_to_task(call: A2ACall) -> Response:
    """Stream a task until it ends. In A2A 0.3, a request for input ends the stream too."""
    params = read_params(TaskParams, call.message.params)

    def load(session: Session, channel: Channel) -> tuple[Task, Json]:
        task, _ = read_task(session, channel, params.id)
        return task, serialize_task(session, task)

    task, snapshot = call.run(load)
    if task.is_terminal:
        raise UnsupportedOperation(f"The task has ended in {task.state}. Use GetTask to read it.")
    body = partial(TaskFrames, ends_at_input=call.encoder.is_legacy)
    return follow_task(call, lambda: (task, snapshot), body)


def _reject_push_config(call: A2ACall) -> Response:
    raise PushNotSupported


def _reject_extended_card(call: A2ACall) -> Response:
    raise UnsupportedOperation("This agent has no extended agent card. Use its public card.")


def _read_send_params(call: A2ACall) -> SendParams:
    params = read_params(SendParams, call.message.params)
    if params.configuration.task_push_notification_config:
        raise PushNotSupported
    return params


def _send(call: A2ACall, params: SendParams) -> tuple[Task, Json]:
    """Commit a message, and return its task as a row and as JSON."""
    trace = traceparent(call.request.http_request)

    def write(session: Session, channel: Channel) -> tuple[Task, Json]:
        task = send.send_message(session, channel, params.message, traceparent=trace)
        return task, serialize_task(session, task, params.configuration.history_length)

    return call.run(write)


METHODS: dict[str, Callable[[A2ACall], Response]] = {
    "SendMessage": send_message,
    "SendStreamingMessage": send_streaming_message,
    "GetTask": get_task,
    "ListTasks": list_tasks,
    "CancelTask": cancel_task,
    "SubscribeToTask": subscribe_to_task,
    "CreateTaskPushNotificationConfig": _reject_push_config,
    "GetTaskPushNotificationConfig": _reject_push_config,
    "ListTaskPushNotificationConfigs": _reject_push_config,
    "DeleteTaskPushNotificationConfig": _reject_push_config,
    "GetExtendedAgentCard": _reject_extended_card,
}
