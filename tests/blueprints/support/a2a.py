"""A JSON-RPC client for the A2A endpoint. It checks every result with the official SDK's types."""

from __future__ import annotations

import json
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from a2a.types import a2a_pb2
from google.protobuf.json_format import ParseDict
from sqlalchemy import update
from werkzeug.test import TestResponse

from restante.ids import Prefix, decode_id
from restante.models.accounts import Client
from tests.blueprints.support.events import settle
from tests.support.world import Caller, World

Json = dict[str, Any]

HEADERS = {"A2A-Version": "1.0"}
ASK_FOR_INPUT = {"a2a": {"state": "TASK_STATE_INPUT_REQUIRED", "message": "Which branch?"}}
_RESULT_TYPES = {
    "SendMessage": a2a_pb2.SendMessageResponse,
    "GetTask": a2a_pb2.Task,
    "ListTasks": a2a_pb2.ListTasksResponse,
    "CancelTask": a2a_pb2.Task,
}


def turn_on_a2a(world: World, agent: Caller) -> None:
    """Give an agent an A2A endpoint."""
    is_agent = Client.principal_id == decode_id(Prefix.AGENT, agent.id)
    statement = update(Client).where(is_agent).values(a2a=True)
    world.state.database.run(lambda session: session.execute(statement))


def build_message(text: str = "Review this.", **fields: Any) -> Json:
    """Return a message with one text part and a new id."""
    return {"messageId": uuid.uuid4().hex, "role": "ROLE_USER", "parts": [{"text": text}], **fields}


def build_request(method: str, **params: Any) -> Json:
    """Return a JSON-RPC request with a new id."""
    return {"jsonrpc": "2.0", "id": uuid.uuid4().hex, "method": method, "params": params}


def get_state(task: Json) -> str:
    """Return the state of a task or a status update, without its prefix."""
    state: str = task["status"]["state"]
    return state.removeprefix("TASK_STATE_")


def get_text(content: Json) -> str:
    """Return the text of a message or an artifact."""
    return " ".join(part["text"] for part in content["parts"])


def answer(agent: Caller, result: Any) -> Json:
    """Claim the only claimable event, acknowledge it with a result and return it."""
    (event,) = agent.claim()
    settle(agent, event, result=result)
    return event


@dataclass
class A2AClient:
    """A caller of one agent's endpoint."""

    caller: Caller
    agent_id: str

    def post(self, method: str, **params: Any) -> TestResponse:
        """Send a request and return the HTTP response."""
        return self.post_body(json.dumps(build_request(method, **params)))

    def post_body(self, body: str, **headers: str) -> TestResponse:
        """Send a body as it is."""
        headers = {**HEADERS, "Content-Type": "application/json", **headers}
        return self.caller.post(f"/a2a/{self.agent_id}", data=body, headers=headers)

    def call(self, method: str, **params: Any) -> Json:
        """Send a request, assert success and return the result."""
        response = self.post(method, **params)
        assert response.status_code == 200, response.text
        assert "result" in response.json, response.text
        result: Json = response.json["result"]
        ParseDict(result, _RESULT_TYPES[method]()).SerializeToString()
        return result

    def fail(self, method: str, **params: Any) -> int:
        """Send a request, assert a JSON-RPC error and return its code."""
        response = self.post(method, **params)
        assert response.status_code == 200, response.text
        code: int = response.json["error"]["code"]
        return code

    def send(self, text: str = "Review this.", **fields: Any) -> Json:
        """Send a message without waiting, and return its task."""
        message, configuration = build_message(text, **fields), {"returnImmediately": True}
        task: Json = self.call("SendMessage", message=message, configuration=configuration)["task"]
        return task

    def get(self, task: Json, **params: Any) -> Json:
        """Return the current form of a task."""
        return self.call("GetTask", id=task["id"], **params)

    def state(self, task: Json) -> str:
        """Return the current state of a task."""
        return get_state(self.get(task))

    def stream(self, method: str, **params: Any) -> Iterator[Json]:
        """Open a stream, and return its results and errors. A keep-alive is an empty object."""
        response = self.post(method, **params)
        assert response.content_type == "text/event-stream", response.text
        return _read_frames(response)


def _read_frames(response: TestResponse) -> Iterator[Json]:
    with response:
        for chunk in response.iter_encoded():
            for line in filter(None, chunk.decode().splitlines()):
                if line.startswith(":"):
                    yield {}
                    continue
                frame = json.loads(line.removeprefix("data: "))
                if "result" in frame:
                    ParseDict(frame["result"], a2a_pb2.StreamResponse())
                yield frame.get("result") or {"error": frame["error"]}
