"""Work with the A2A tasks of one inbox, as its tenant's service."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import orjson
from sqlalchemy.orm import Session

from restante.a2a import views
from restante.a2a.agents import Channel
from restante.a2a.models import CallerMessage
from restante.a2a.progress import cancel_task
from restante.a2a.send import send_message
from restante.a2a.tasks import Task, get_task, load_open_events
from restante.permissions.principal import Principal
from restante_server.engine_context import FOLLOWERS
from tests.blueprints.support.a2a import Json, build_message, get_state
from tests.support.factories import AgentInbox

ASK_FOR_INPUT = b'{"a2a": {"state": "TASK_STATE_INPUT_REQUIRED"}}'


class A2ATasks:
    """One caller's tasks with one agent. A method that ends in -ing returns uncommitted work."""

    def __init__(self, inbox: AgentInbox, caller: Principal | None = None) -> None:
        inbox.database.context.followers = FOLLOWERS
        caller = caller or inbox.tenant.service
        self.inbox = inbox
        self.channel = Channel(caller, inbox.id, (caller.projects["p"],))

    def sending(self, task: Task | None = None, **fields: Any) -> Callable[[Session], Task]:
        task_id = None if task is None else task.public_id
        message = CallerMessage.model_validate(build_message(taskId=task_id, **fields))
        return lambda session: send_message(session, self.channel, message)

    def canceling(self, task: Task) -> Callable[[Session], Task]:
        return lambda session: cancel_task(session, self.channel, task.public_id)

    def send(self, task: Task | None = None, **fields: Any) -> Task:
        return self.inbox.run(self.sending(task, **fields))

    def cancel(self, task: Task) -> Task:
        return self.inbox.run(self.canceling(task))

    def load(self, task: Task) -> Task:
        """Return a task as it is stored, without running timers."""
        return self.inbox.run(lambda session: get_task(session, self.channel, task.public_id))

    def get(self, task: Task) -> Json:
        """Return the JSON of a task as it is stored."""
        current = self.load(task)
        fields: Json = _parse(self.inbox.run(lambda s: views.serialize_task(s, current)))
        return fields

    def list_states(self, task: Task) -> list[str]:
        """Return every state that a task has had."""
        current = self.load(task)
        updates = _parse(self.inbox.run(lambda session: views.list_updates(session, current, 0)))
        return [get_state(update["statusUpdate"]) for update in updates if "statusUpdate" in update]

    def list_open_events(self, task: Task) -> list[bytes]:
        return sorted(self.inbox.run(lambda session: load_open_events(session, [task.task_id])))


def _parse(value: Any) -> Any:
    return orjson.loads(orjson.dumps(value))
