"""Refusing the values of --harness-arg and --tools that a harness would silently ignore."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence

from restante_agent.errors import ConfigurationError

_INSTRUCTIONS = "For the folder's instructions and skills, use --folder-instructions."
_MCP = "Use the listener's own option --mcp-config FILE."
_NO_HOOKS = "The listener runs no hooks. Use --only-if or --on-result."
_OWN_OUTPUT = "Remove it, because the listener runs the harness itself and reads its output."
_REMEDIES = {
    "claude": {
        "--mcp-config": _MCP,
        "--settings": "It would replace your deny and ask rules. Use flags such as"
        " --harness-arg=--allowedTools=RULE.",
        "--setting-sources|--plugin-(dir|url)": f"{_INSTRUCTIONS} For servers, use --mcp-config.",
        "--agents?": "Put the agent's instructions in --prompt-file.",
        "--chrome|--ide": "Name a server with such tools in --mcp-config.",
        "--tools": "Use the listener's own option --tools.",
        "--include-hook-events|--init|--init-only|--maintenance": _NO_HOOKS,
        "--(allow-)?dangerously-skip-permissions|--permission-mode=bypassPermissions": "Allow each"
        " tool with --harness-arg=--allowedTools=TOOL.",
        "--permission-prompt(s|-tool)": "To ask a person, use --approvals.",
        "-[cr]|--(continue|resume|session-id|from-pr|teleport)": "To continue a conversation, give"
        " its events one ordering key.",
        "--((in|out)put-format|bg|background|cloud|desktop|tmux|remote-control)": _OWN_OUTPUT,
    },
    "codex": {
        "--mcp-config": _MCP,
        "-p.*|--profile|--config=profiles?": "Profiles are not loaded. Pass each setting as"
        " --harness-arg=--config=NAME=VALUE.",
        "--config=project_doc_fallback_filenames": _INSTRUCTIONS,
        "--config=hooks|--dangerously-bypass-hook-trust": _NO_HOOKS,
        "-a|--ask-for-approval|--config=approval_policy(?!=.?never)": "Codex cannot ask for"
        " permission here. To have a person check the result, use --confirm.",
        "--config=sandbox_(mode|workspace_write)": "To allow changes in the folder, use"
        " --harness-arg=--config=permissions.restante.filesystem.:workspace_roots=write.",
        "--search": "Use --tools web_search.",
        "--color": _OWN_OUTPUT,
    },
}
_SHARED_RULES = {
    "Edit": ("Write", "NotebookEdit"),
    "Read": ("Grep", "Glob"),
    "Bash": ("Monitor",),
    "Agent": ("Task",),
    "Task": ("Agent",),
}
"""The other tools of Claude Code that a tool's rules apply to."""


def pair_arguments(arguments: Sequence[str]) -> list[tuple[str, str]]:
    """Return each --harness-arg as a flag and a value. A lone value gets the flag before it."""
    flag, pairs = "", []
    for argument in arguments:
        value = argument
        if argument.startswith("-"):
            flag, _, value = argument.partition("=")
        pairs.append((flag, value))
    return pairs


def check_arguments(program: str, arguments: Sequence[str]) -> None:
    """Raise ConfigurationError for an argument that cannot work. No error quotes a value."""
    for flag, value in pair_arguments(arguments):
        if not flag:
            raise ConfigurationError(
                "The first --harness-arg must be a flag, as in --harness-arg=--model=NAME. Put"
                " instructions in --prompt."
            )
        text = f"{flag}={value}"
        text = re.sub("^-c=?", "--config=", text) if program == "codex" else text
        for pattern, remedy in _REMEDIES[program].items():
            if found := re.match(rf"({pattern})[=.\s]", text):
                raise ConfigurationError(
                    f"--harness-arg={found[1]} does not work in a listener. {remedy}"
                )


def check_claude_tools(
    tools: Sequence[str], arguments: Sequence[str], servers: Collection[str]
) -> None:
    """Raise ConfigurationError if --tools or an allow rule names a tool that cannot be offered."""
    for tool in tools:
        if tool == "Skill" or tool.startswith("mcp__"):
            remedy = _INSTRUCTIONS if tool == "Skill" else "--mcp-config offers a server's tools."
            raise ConfigurationError(f"{tool} has no effect in --tools. Remove it. {remedy}")
    rules = " ".join(v for flag, v in pair_arguments(arguments) if flag.startswith("--allowed"))
    for tool in re.findall(r"([\w*-]+)(?:\(.*?\)(?=$|[\s,]+(?:[A-Z]|mcp__)))?", rules.strip(", ")):
        if tool.startswith("mcp__"):
            is_offered = any(f"{tool}__".startswith(f"mcp__{name}__") for name in servers)
            remedy = "Add its server to --mcp-config."
        else:
            is_offered = not {"default", tool, *_SHARED_RULES.get(tool, ())}.isdisjoint(tools)
            remedy = "Add it to --tools."
        if not is_offered:
            raise ConfigurationError(
                f"--harness-arg=--allowedTools names {tool}, which the model lacks. {remedy}"
            )
