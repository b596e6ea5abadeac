"""A model API on loopback that follows a script, for tests with real MCP clients.

The script is a generator. It yields a tool call and receives the tool's output exactly as the client
sent it to the model. When the script returns, the model ends its turn. To go on in the next turn, the
script yields `END_TURN`.

For several conversations, or for a provider that fails, pass a `Model` to `serve_model` instead.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Any

ToolCall = tuple[str, dict[str, Any]]
Script = Generator[ToolCall, str, None]
Json = dict[str, Any]
END_TURN: ToolCall = ("", {})


@dataclass(frozen=True)
class ProviderError:
    """An error response, in a format that both providers' clients understand."""

    status: int
    type: str
    message: str
    fields: Json = field(default_factory=dict)
    headers: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Blocks:
    """One response with several texts or calls. With `is_cut`, it ends at the output limit."""

    parts: list[str | ToolCall]
    is_cut: bool = False


Reply = str | ToolCall | Blocks | ProviderError
UNAVAILABLE = ProviderError(503, "api_error", "Service unavailable")
LOGIN_ENDED = ProviderError(401, "authentication_error", "OAuth token has expired.")
TOO_LONG = ProviderError(
    400,
    "invalid_request_error",
    "prompt is too long: 300000 tokens > 200000 maximum",
    {"code": "context_length_exceeded"},
)


def usage_limit(resets_at: int) -> ProviderError:
    """Return the error of a subscription whose limit resets at this Unix time.

    Claude Code reads the time only if it has a subscription login, such as CLAUDE_CODE_OAUTH_TOKEN.
    """
    limit = {"status": "rejected", "reset": str(resets_at), "representative-claim": "five_hour"}
    headers = {f"anthropic-ratelimit-unified-{name}": value for name, value in limit.items()}
    fields = {"resets_at": resets_at, "plan_type": "plus"}
    return ProviderError(429, "usage_limit_reached", "The limit has been reached", fields, headers)


@dataclass(kw_only=True)
class Model:
    """Answers any number of conversations with `respond`, which a test may replace at any time.

    `respond` gets the request and the outputs of the conversation's tool calls. It may block.
    """

    respond: Callable[[Json, list[str]], Reply] = lambda *_: "Done."
    url: str = ""
    requests: list[Json] = field(default_factory=list)
    credentials: set[str] = field(default_factory=set)

    def reply(self, request: Json, outputs: list[str]) -> Reply:
        return self.respond(request, outputs)

    def anthropic_events(self, request: Json) -> list[Json] | ProviderError:
        """Answer a request to the Anthropic Messages API with server-sent events."""
        outputs = [
            _text(block["content"])
            for message in request["messages"]
            for block in message["content"]
            if isinstance(block, dict) and block["type"] == "tool_result"
        ]
        reply = self.reply(request, outputs)
        if isinstance(reply, ProviderError):
            return reply
        blocks = reply if isinstance(reply, Blocks) else Blocks([reply])
        events = [
            event
            for index, part in enumerate(blocks.parts)
            for event in _stream_block(part, index, f"toolu_{len(outputs) + 1}")
        ]
        usage = {"input_tokens": 1, "output_tokens": 1}
        message = {"id": f"msg_{len(self.requests)}", "type": "message", "role": "assistant"}
        reason = "end_turn" if isinstance(blocks.parts[-1], str) else "tool_use"
        stop = {"stop_reason": "max_tokens" if blocks.is_cut else reason}
        return [
            {
                "type": "message_start",
                "message": {**message, "model": request["model"], "content": [], "usage": usage},
            },
            *events,
            {"type": "message_delta", "delta": stop, "usage": usage},
            {"type": "message_stop"},
        ]

    def openai_response(self, request: Json) -> Json | ProviderError:
        """Answer a request to the OpenAI Responses API."""
        outputs = [
            _text(item["output"])
            for item in request["input"]
            if item.get("type") == "function_call_output"
        ]
        reply = self.reply(request, outputs)
        if isinstance(reply, ProviderError):
            return reply
        blocks = reply if isinstance(reply, Blocks) else Blocks([reply])
        number, status = len(self.requests), "incomplete" if blocks.is_cut else "completed"
        output = [
            _build_item(part, request, f"call_{len(outputs) + 1}")
            | {"id": f"item_{number}_{index}", "status": status}
            for index, part in enumerate(blocks.parts)
        ]
        details = {"object": "response", "created_at": 1, "model": request["model"]}
        details["status"] = status
        if blocks.is_cut:
            details["incomplete_details"] = {"reason": "max_output_tokens"}
        usage: Json = {"input_tokens": 1, "output_tokens": 1, "total_tokens": 2}
        usage["input_tokens_details"] = {"cached_tokens": 0, "cache_write_tokens": 0}
        usage["output_tokens_details"] = {"reasoning_tokens": 0}
        return {"id": f"resp_{number}", **details, "output": output, "usage": usage}

    def answer(self, path: str, request: Json) -> Json | list[Json] | ProviderError | None:
        """Return a JSON body, a list of server-sent events, an error, or None for an unknown path."""
        self.requests.append(request)
        if path == "/v1/messages":
            return self.anthropic_events(request)
        if path == "/v1/responses":
            response = self.openai_response(request)
            if isinstance(response, ProviderError) or not request.get("stream"):
                return response
            return [
                {"type": "response.created", "response": {"id": response["id"]}},
                *({"type": "response.output_item.done", "item": i} for i in response["output"]),
                {"type": f"response.{response['status']}", "response": response},
            ]
        return None


@dataclass
class ScriptedModel(Model):
    """The state of one conversation. `failure` is the exception that the script raised, if any."""

    script: Script
    calls: int = 0
    turns_ended: int = 0
    finished: bool = False
    failure: BaseException | None = None

    def next_call(self, outputs: list[str]) -> ToolCall | None:
        """Pass the newest tool output to the script and return its next call, or None at its end."""
        try:
            assert len(outputs) == self.calls, f"{self.calls} calls have the outputs {outputs}"
            call = self.script.send(outputs[-1]) if outputs else next(self.script)
        except StopIteration:
            self.finished, call = True, END_TURN
        except Exception as error:  # noqa: BLE001 - raised again in the test's thread
            self.failure = self.failure or error
            return None
        if call is END_TURN:
            self.turns_ended += 1
            return None
        self.calls += 1
        return call

    def reply(self, request: Json, outputs: list[str]) -> Reply:
        return (self.next_call(outputs) if request.get("tools") else None) or "Done."

    def answer(self, path: str, request: Json) -> Json | list[Json] | ProviderError | None:
        answer = super().answer(path, request)
        if path == "/next-call":  # for a model that is a function in the client's process
            return {"call": self.next_call(request["outputs"])}
        return answer


def _stream_block(part: str | ToolCall, index: int, call_id: str) -> list[Json]:
    block: Json = {"type": "text", "text": ""}
    delta: Json = {"type": "text_delta", "text": part}
    if isinstance(part, tuple):
        # Claude Code's own tools have capitalized names.
        is_full_name = part[0][0].isupper() or part[0].startswith("mcp__")
        name = part[0] if is_full_name else f"mcp__restante__{part[0]}"
        block = {"type": "tool_use", "id": call_id, "name": name, "input": {}}
        delta = {"type": "input_json_delta", "partial_json": json.dumps(part[1])}
    return [
        {"type": "content_block_start", "index": index, "content_block": block},
        {"type": "content_block_delta", "index": index, "delta": delta},
        {"type": "content_block_stop", "index": index},
    ]


def _build_item(part: str | ToolCall, request: Json, call_id: str) -> Json:
    if isinstance(part, str):
        text: Json = {"type": "output_text", "text": part, "annotations": []}
        return {"type": "message", "role": "assistant", "content": [text]}
    name, arguments = part[0], json.dumps(part[1])
    item = {"type": "function_call", "call_id": call_id, "name": name, "arguments": arguments}
    # Codex groups the tools of an MCP server in a namespace.
    if any(tool.get("name") == "mcp__restante" for tool in request.get("tools", ())):
        item["namespace"] = "mcp__restante"
    if name.startswith("mcp__"):
        item["namespace"], _, item["name"] = name.rpartition("__")
    return item


def _text(content: str | list[Json]) -> str:
    return content if isinstance(content, str) else "".join(part["text"] for part in content)


@contextmanager
def scripted_model(script: Script) -> Iterator[ScriptedModel]:
    """Serve the script on a free loopback port. An exception in the script is raised on exit."""
    model = ScriptedModel(script)
    with serve_model(model):
        yield model
    if model.failure is not None:
        raise model.failure


@contextmanager
def serve_model(model: Model) -> Iterator[Model]:
    """Serve the model on a free loopback port."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            model.credentials.add(self.headers["X-Api-Key"] or self.headers["Authorization"] or "")
            answer = model.answer(self.path.partition("?")[0], request)
            if answer is None:
                self.send_error(404)
                return
            status, headers = 200, {"Content-Type": "application/json"}
            if isinstance(answer, ProviderError):
                status, headers = answer.status, headers | answer.headers
                error = {"type": answer.type, "message": answer.message, **answer.fields}
                answer = {"type": "error", "error": error}
            body = json.dumps(answer)
            if isinstance(answer, list):
                headers["Content-Type"] = "text/event-stream"
                body = "".join(f"event: {e['type']}\ndata: {json.dumps(e)}\n\n" for e in answer)
            with suppress(ConnectionError):  # A test may have killed the client.
                self.send_body(status, headers, body)

        def send_body(self, status: int, headers: dict[str, str], body: str) -> None:
            self.send_response(status)
            for name, value in headers.items():
                self.send_header(name, value)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body.encode())

        def log_message(self, *_: Any) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        model.url = f"http://127.0.0.1:{server.server_port}"
        Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield model
        finally:
            server.shutdown()
