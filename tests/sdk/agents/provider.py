"""A stand-in for OpenAI's Responses API and Anthropic's Messages API, which follows a program's scripts.

A prompt names its script, as in `[script 3]`. Each response has a mark such as `s3t2n17`, with its
script, its turn and a serial number. The marks in a request show which turn is next. Like a real
model, the stand-in never gives the same response twice.
"""

from __future__ import annotations

import hashlib
import json
import re
import threading
from collections import Counter
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from tests.sdk.agents.programs import EDITED_AMOUNT

MARK = re.compile(r"(s\d+t\d+)n(\d+)")
OUTPUT_TOOL = "final_result"
STALE_THINKING = (
    "Invalid `signature` in `thinking` block. The block is bound to a different conversation."
)


@dataclass
class Exchange:
    """A request, and the turn that has answered it."""

    request: dict
    turn: dict
    has_stale_thinking: bool


class Model:
    """The model for one event, or for one run without an adapter.

    Attributes:
        exchanges: Its requests. The index is the serial number of the response.
        healed: The scripts whose bad turns are over.

    """

    def __init__(self, program, *, is_plain):
        self.program, self.is_plain = program, is_plain
        self.exchanges, self.healed = [], set()
        self._served, self._lock = Counter(), threading.Lock()

    def respond(self, request):
        """Return the status and the body of the response."""
        messages = request.get("messages") or request["input"]
        prompts = json.dumps([item for item in messages if item.get("role") == "user"])
        script = int(re.findall(r"\[script (\d+)\]", prompts)[-1])
        earlier = re.findall(rf"s{script}t(\d+)n", json.dumps(messages))
        is_stale = "messages" in request and _has_stale_thinking(request)
        with self._lock:
            number = self._find_turn(script, max(map(int, earlier), default=-1) + 1)
            turn = self.program["scripts"][script]["turns"][number]
            mark = f"s{script}t{number}n{len(self.exchanges)}"
            self.exchanges.append(Exchange(request, turn, is_stale))
        if is_stale and "drop_block" not in json.dumps(request.get("thinking")):
            return 400, _build_error("invalid_request_error", STALE_THINKING)
        if turn.get("bad") == "error":
            return 500, _build_error("api_error", "The model is down.")
        text, calls = self._write(turn, mark, request)
        calls = [(f"call_{mark}c{n}", *call) for n, call in enumerate(calls)]
        usage = {"input_tokens": 100 + script, "output_tokens": 10 + number}
        build = _build_message if "messages" in request else _build_response
        return 200, build(request, mark, text, calls, usage)

    def _find_turn(self, script, first):
        turns = self.program["scripts"][script]["turns"]
        for number, turn in enumerate(turns[first:], first):
            is_over = "times" in turn and (
                self.is_plain or self._served[script, number] >= turn["times"]
            )
            if not is_over and not ("bad" in turn and script in self.healed):
                self._served[script, number] += 1
                return number
        return len(turns) - 1

    def _write(self, turn, mark, request):
        """Return a turn's text, and the name and the arguments of each call."""
        tools = [tool["name"] for tool in request.get("tools", [])]
        calls = [
            (call["tool"], self._write_arguments(call, mark)) for call in turn.get("calls", [])
        ]
        match turn.get("bad"):
            case "unknown tool":
                return None, [*calls, ("missing", "{}")]
            case "broken JSON" if "input" in request:  # Anthropic's API sends an object.
                return None, [("tool0", '{"key": "')]
            case "broken JSON" | "wrong arguments":
                return None, [("tool0", '{"amount": "five"}')]
        if calls:
            return None, calls
        customer = re.search(r"customer-\w+", json.dumps(request))[0]
        text = f"Answer {mark} for {customer}."
        typed = json.dumps({"other" if "bad" in turn else "text": text})
        if OUTPUT_TOOL in tools:
            return None, [(OUTPUT_TOOL, typed)]
        return typed if '"json_schema"' in json.dumps(request) else text, []

    def _write_arguments(self, call, mark):
        arguments = dict(call["arguments"])
        if "key" in arguments:
            arguments["mark"] = mark
            # An edit must have the same effect as a proposal of the edited arguments.
            if self.is_plain and self.program["decisions"].get(arguments["key"]) == "edit":
                arguments["amount"] = EDITED_AMOUNT
        return json.dumps(arguments)


def _build_error(kind, message):
    return {"type": "error", "error": {"type": kind, "message": message}}


def _build_response(request, mark, text, calls, usage):
    output = [{"type": "reasoning", "id": f"rs_{mark}", "summary": [], "encrypted_content": mark}]
    if text is not None:
        content = [{"type": "output_text", "text": text, "annotations": []}]
        message = {"type": "message", "id": f"msg_{mark}", "role": "assistant", "content": content}
        output.append(message | {"status": "completed"})
    for call_id, name, arguments in calls:
        call = {"type": "function_call", "id": f"fc_{call_id}", "status": "completed"}
        output.append(call | {"call_id": call_id, "name": name, "arguments": arguments})
    details = {
        "total_tokens": sum(usage.values()),
        "input_tokens_details": {"cached_tokens": 3, "cache_write_tokens": 0},
        "output_tokens_details": {"reasoning_tokens": 2},
    }
    return {
        "id": f"resp_{mark}",
        "object": "response",
        "created_at": 1_800_000_000,
        "model": request["model"],
        "status": "completed",
        "output": output,
        "usage": usage | details,
    }


def _build_message(request, mark, text, calls, usage):
    thinking = f"Thought {mark}."
    signature = _sign(request, request["messages"], thinking)
    content = [{"type": "thinking", "thinking": thinking, "signature": signature}]
    if text is not None:
        content.append({"type": "text", "text": text})
    for call_id, name, arguments in calls:
        content.append(
            {"type": "tool_use", "id": call_id, "name": name, "input": json.loads(arguments)}
        )
    return {
        "id": f"msg_{mark}",
        "type": "message",
        "role": "assistant",
        "model": request["model"],
        "content": content,
        "stop_reason": "tool_use" if calls else "end_turn",
        "stop_sequence": None,
        "usage": usage,
    }


def _sign(request, earlier_messages, thinking):
    """Bind thinking to the system prompt, the tools and all earlier messages, as Claude does."""
    signed = [request.get("system"), request.get("tools"), earlier_messages, thinking]
    return hashlib.sha256(json.dumps(signed, sort_keys=True).encode()).hexdigest()


def _has_stale_thinking(request):
    return any(
        block["signature"] != _sign(request, request["messages"][:position], block["thinking"])
        for position, message in enumerate(request["messages"])
        for block in message["content"]
        if isinstance(block, dict) and block["type"] == "thinking"
    )


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        sent = self.rfile.read(length := int(self.headers["Content-Length"]))
        if len(sent) < length:  # The call was cancelled.
            return
        model = self.server.models[int(self.path.split("/")[1])]
        status, response = model.respond(json.loads(sent))
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body := json.dumps(response).encode())))
        with suppress(ConnectionError):
            self.end_headers()
            self.wfile.write(body)

    def log_message(self, *_):
        pass


class Provider(ThreadingHTTPServer):
    """Serves each model at its own URL, so that a late request cannot reach the next one."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.models = []

    def add(self, model):
        """Return the URL of a new model."""
        self.models.append(model)
        return f"http://127.0.0.1:{self.server_port}/{len(self.models) - 1}"


@contextmanager
def start_provider():
    with Provider() as provider:
        threading.Thread(target=provider.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield provider
        finally:
            provider.shutdown()
