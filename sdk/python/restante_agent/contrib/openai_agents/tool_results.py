"""Convert a tool's result to JSON and back.

A result is saved as the model reads it, which is often the text of an object. If more must be kept,
the step has these keys instead:

    restante:output        What the model reads.
    type                   The object's class, if a guardrail, a hook or `tool_use_behavior` gets it.
    fields                 The object's JSON, if the tool's return annotation can rebuild it.
    usage                  What the tool has added to the run's usage.

Or `restante:final_output` replaces the first three, with the JSON of the agent's `output_type`.
"""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any, get_type_hints

import agents
from agents import Agent, FunctionTool, Usage
from agents.tool import default_tool_error_function, default_tool_timeout_error_message
from agents.tool_context import ToolContext
from openai.types.responses import ResponseFunctionToolCall
from pydantic import TypeAdapter
from pydantic_core import to_jsonable_python

_OUTPUT, _FINAL_OUTPUT = "restante:output", "restante:final_output"
_USAGE = TypeAdapter(Usage)


class ResultForm:
    """The form in which one call saves and returns its result."""

    def __init__(
        self,
        tool: FunctionTool,
        agent: Agent[Any],
        call: ResponseFunctionToolCall,
        *,
        has_hooks: bool,
    ) -> None:
        self._tool, self._call = tool, call
        self._can_end_run = agent.tool_use_behavior != "run_llm_again"
        self._output_type: Any = agent.output_type
        self._is_checked = callable(agent.tool_use_behavior) or bool(tool.tool_output_guardrails)
        self._is_seen = self._is_checked or has_hooks or tool.custom_data_extractor is not None

    def dump(self, result: object, usage_before: Usage, usage_after: Usage) -> Any:
        """Return the JSON to save."""
        saved: dict[str, Any]
        if self._can_end_run and type(result) is self._output_type:
            dumped = TypeAdapter(self._output_type).dump_json(result, by_alias=True)
            saved = {_FINAL_OUTPUT: dumped.decode()}
        else:
            saved = {_OUTPUT: self._dump_output(result)}
            if self._is_seen and saved[_OUTPUT] != result:
                saved |= self._dump_object(result, saved[_OUTPUT])
        if usage_after != usage_before:
            usages = (_USAGE.dump_python(u, mode="json") for u in (usage_after, usage_before))
            saved["usage"] = _subtract(*usages)
        is_plain = saved.keys() == {_OUTPUT} and not _has_details(saved[_OUTPUT])
        return saved[_OUTPUT] if is_plain else saved

    def explain_loss(self, saved: Any) -> str:
        """Return why the code that checks a saved result cannot get it, or an empty string."""
        is_object = _has_details(saved) and "type" in saved
        if not (self._is_checked and is_object) or self._rebuild(saved) is not None:
            return ""
        return (
            f"The tool {self._tool.name!r} returned a value of type {saved['type']}, which a replay"
            " cannot rebuild for its output guardrails or tool_use_behavior. Return JSON, or annotate"
            " the tool with a return type that its JSON can rebuild. Then send the event again from"
            " that step."
        )

    def load(self, saved: Any, usage: Usage) -> Any:
        """Return the result for the runner, and add the tool's usage to that of the run."""
        if not _has_details(saved):
            return saved
        if "usage" in saved:
            usage.add(_USAGE.validate_python(saved["usage"]))
        if _FINAL_OUTPUT in saved:
            return TypeAdapter(self._output_type).validate_json(saved[_FINAL_OUTPUT])
        rebuilt = self._rebuild(saved)
        return saved[_OUTPUT] if rebuilt is None else rebuilt

    def _dump_output(self, result: object) -> Any:
        """Return JSON that the model reads as it would read `result`, whose text can omit fields."""
        with suppress(TypeError, ValueError):
            if str(saved := json.loads(json.dumps(result, allow_nan=False))) == str(result):
                return saved
        if self._tool.output_json_schema is None:
            output = agents.ItemHelpers.tool_call_output_item(self._call, result)["output"]
            if isinstance(output, str):
                return output
        return to_jsonable_python(result, fallback=str)

    def _dump_object(self, result: object, output: Any) -> dict[str, Any]:
        saved: dict[str, Any] = {"type": type(result).__name__}
        with suppress(Exception):  # Annotations and validators are the user's code.
            adapter = self._make_adapter()
            text = adapter.dump_json(result, by_alias=True, warnings="error")
            if adapter.validate_json(text) == result:
                fields = json.loads(text)
                saved["fields"] = None if fields == output else fields  # An image is saved once.
        return saved

    def _rebuild(self, saved: dict[str, Any]) -> Any:
        """Return the saved object, or None if that is lost or the model would read it differently."""
        with suppress(Exception):  # A deployment can have changed the type.
            fields = saved[_OUTPUT] if saved["fields"] is None else saved["fields"]
            rebuilt = self._make_adapter().validate_json(json.dumps(fields))
            if self._dump_output(rebuilt) == saved[_OUTPUT]:
                return rebuilt
        return None

    def _make_adapter(self) -> TypeAdapter[Any]:
        return TypeAdapter(get_type_hints(self._tool.__wrapped__)["return"])


def is_error_text(output: object, tool: FunctionTool, context: ToolContext[Any]) -> bool:
    """Return whether the output of a tool with a schema is the runner's text for an error."""
    if not isinstance(output, str):
        return False
    if context.run_config and context.run_config.tool_error_formatter:
        return not output.lstrip().startswith("{")
    seconds = tool.timeout_seconds or 0
    timeout = default_tool_timeout_error_message(tool_name=tool.name, timeout_seconds=seconds)
    return output in (timeout, default_tool_error_function(context, Exception()))


def _has_details(saved: object) -> bool:
    return isinstance(saved, dict) and (_OUTPUT in saved or _FINAL_OUTPUT in saved)


def _subtract(after: Any, before: Any) -> Any:
    """Return the difference of two usages' JSON, whose numbers and lists only grow."""
    if isinstance(after, dict) and isinstance(before, dict):
        return {key: _subtract(value, before.get(key)) for key, value in after.items()}
    if isinstance(after, list):
        return after[len(before or ()) :]
    return after - (before or 0) if isinstance(after, int) else after
