"""An MCP server that derives both channels of every tool result, errors included, from one value."""

from __future__ import annotations

import inspect
import json
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, get_type_hints

from mcp.server.mcpserver import Context, MCPServer
from mcp.types import CallToolResult, TextContent, Tool
from pydantic import BaseModel, ConfigDict, TypeAdapter, ValidationError, create_model

from restante_agent import jsontext
from restante_agent.errors import RestanteError
from restante_agent.mcp.advice import FIX_ARGUMENTS, ToolFailure, plain, refusal
from restante_agent.mcp.hints import TOOL_HINTS
from restante_agent.mcp.paging import RESULT_BYTES, SMALL_RESULT_BYTES, Pager
from restante_agent.mcp.results import render_text

log = logging.getLogger("restante_agent")

ToolFunction = Callable[..., Awaitable[Mapping[str, Any]]]


class ToolServer(MCPServer[Any]):
    """Serves async functions that return a `Result`, with schemas taken from their annotations."""

    def __init__(self, functions: Sequence[ToolFunction], pager: Pager, **options: Any) -> None:
        super().__init__(**options)
        self._tools = {function.__name__: _Tool(function) for function in functions}
        self._pager = pager

    async def list_tools(self) -> list[Tool]:
        return [tool.definition for tool in self._tools.values()]

    async def call_tool(
        self, name: str, arguments: dict[str, Any], context: Context[Any, Any] | None = None
    ) -> CallToolResult:
        fields = self._pager.fit(await self._run(name, arguments), _result_limit(context))
        return CallToolResult(
            content=[TextContent(type="text", text=render_text(fields))],
            structured_content=fields,
            is_error="error" in fields,
        )

    async def _run(self, name: str, arguments: dict[str, Any]) -> Mapping[str, Any]:
        try:
            if name not in self._tools:
                raise ToolFailure(
                    f"There is no tool named {plain(name)[:100]}.",
                    f"Call one of: {', '.join(self._tools)}.",
                )
            return await self._tools[name].run(arguments)
        except ToolFailure as failure:
            return failure.as_result()
        except RestanteError as error:
            return refusal(error).as_result()
        except Exception as error:
            log.exception("tool-failed name=%s", name)
            return ToolFailure(
                f"The tool failed with an internal error ({type(error).__name__}).",
                "Call held to see your leases, and tell your user to check the MCP server's log.",
            ).as_result()


class _Tool:
    def __init__(self, function: ToolFunction) -> None:
        hints = get_type_hints(function, include_extras=True)
        fields: dict[str, Any] = {
            name: (hints[name], ... if parameter.default is parameter.empty else parameter.default)
            for name, parameter in inspect.signature(function).parameters.items()
        }
        self._function = function
        # Unknown arguments are errors: a misspelled condition must not be ignored.
        self._arguments: type[BaseModel] = create_model(
            f"{function.__name__}Arguments", __config__=ConfigDict(extra="forbid"), **fields
        )
        self.definition = Tool(
            name=function.__name__,
            description=inspect.getdoc(function),
            input_schema=self._arguments.model_json_schema(),
            output_schema=_output_schema(hints["return"]),
            annotations=TOOL_HINTS[function.__name__],
        )

    async def run(self, arguments: dict[str, Any]) -> Mapping[str, Any]:
        try:
            validated = self._validate(arguments)
        except ValidationError as error:
            problems = "; ".join(
                f"{'.'.join(map(str, problem['loc']))}: {problem['msg']}"
                + ("" if problem["type"] == "missing" else f", got {problem['input']!r:.100}")
                for problem in error.errors()
            )
            raise ToolFailure(f"Invalid arguments: {plain(problems)}.", FIX_ARGUMENTS) from error
        try:
            jsontext.dumps(arguments)
        except ValueError as error:
            raise ToolFailure(f"Invalid arguments: {plain(str(error))}.", FIX_ARGUMENTS) from error
        return await self._function(**dict(validated))

    def _validate(self, arguments: dict[str, Any]) -> BaseModel:
        """Validate arguments. Some clients send an object or a list as a string of JSON.

        Such a string is parsed only where a string is invalid, so the result "null" stays a string.
        """
        try:
            return self._arguments.model_validate(arguments)
        except ValidationError as error:
            parsed = dict(arguments)
            for name in {str(problem["loc"][0]) for problem in error.errors() if problem["loc"]}:
                if isinstance(arguments.get(name), str):
                    with suppress(ValueError, RecursionError):
                        parsed[name] = json.loads(arguments[name])
            return self._arguments.model_validate(parsed)


def _output_schema(result_type: Any) -> dict[str, Any]:
    """Describe a tool's result or an error, because some clients validate both against the schema."""
    schema = TypeAdapter(result_type).json_schema()
    schema["properties"]["error"] = {"type": "string"}
    schema["anyOf"] = [{"required": schema["required"]}, {"required": ["error"]}]
    schema["required"] = ["next"]
    schema["additionalProperties"] = False
    return schema


def _result_limit(context: Context[Any, Any] | None) -> int:
    client = None if context is None else context.session.client_params
    is_codex = client is not None and client.client_info.name.startswith("codex")
    return SMALL_RESULT_BYTES if is_codex else RESULT_BYTES
