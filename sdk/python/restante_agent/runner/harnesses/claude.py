"""Running Claude Code in print mode, and reading its stream of JSON records."""

from __future__ import annotations

import json
import re
import shlex
import sys
from collections.abc import Mapping
from pathlib import Path

from restante_agent._internal.logs import log
from restante_agent.errors import ConfigurationError
from restante_agent.runner.harnesses.answer import join_answer
from restante_agent.runner.harnesses.arguments import check_claude_tools
from restante_agent.runner.harnesses.base import (
    ACCOUNT_ERRORS,
    EVENT_STATUSES,
    Harness,
    PermissionRequest,
    Run,
    Usage,
    get_setting,
    has_guard_hooks,
    read_settings_file,
)
from restante_agent.runner.harnesses.claude_rules import (
    collect_restrictions,
    collect_server_limits,
    is_command_denied,
    list_settings_files,
    list_unreadable,
    to_pattern,
)
from restante_agent.runner.harnesses.process import HarnessProcess, Record
from restante_agent.runner.listener.environment import find_references

_FLAGS = (
    "--print",
    "--verbose",
    "--input-format=stream-json",
    "--output-format=stream-json",
    "--include-partial-messages",  # Tells a slow model from a silent provider.
    "--restricted",  # Ignores the settings files, and confines file tools to the folder.
    "--safe-mode",  # Ignores CLAUDE.md, skills and plugins.
    "--strict-mcp-config",
    "--disable-slash-commands",
    "--permission-mode=manual",  # In the mode `auto`, a model would approve calls.
)
_VARIABLES = {
    "CLAUDE_BASH_MAINTAIN_PROJECT_WORKING_DIR": "1",  # A question says where its command runs.
    "CLAUDE_CODE_DISABLE_ATTACHMENTS": "1",
    "CLAUDE_CODE_DISABLE_AUTO_MEMORY": "1",  # All senders would share it.
    "CLAUDE_CODE_DISABLE_BACKGROUND_TASKS": "1",  # They would end after the result.
    "CLAUDE_CODE_DISABLE_GIT_INSTRUCTIONS": "1",  # They include the status and recent commits.
}
_HELPER_SETTINGS = (
    "apiKeyHelper",
    "awsAuthRefresh",
    "awsCredentialExport",
    "gcpAuthRefresh",
    "proxyAuthHelper",
)
_PROVIDER_SETTINGS = (
    *_HELPER_SETTINGS,
    "forceLoginMethod",
    "forceLoginOrgUUID",
    "model",
    "modelOverrides",
    "effortLevel",
    "cleanupPeriodDays",  # The default could delete transcripts that the user wants to keep.
)
_CLOUD_VARIABLES = {
    "BEDROCK": ("AWS_*",),
    "VERTEX": ("GOOGLE_*", "GCLOUD_*", "CLOUDSDK_*", "VERTEX_*"),
    "FOUNDRY": ("AZURE_*",),
}
_COMMAND_TOOLS = ("Bash", "Monitor", "PowerShell")
_READ_RULE = re.compile(r"Read\((?!\s*(\./)*!)")
_TARGET_FIELDS = ("command", "file_path", "notebook_path", "pattern", "url", "query")
_EVENT_ERRORS = ("invalid_request", "max_output_tokens", "unknown")
_ACCOUNT_ERROR = re.compile(
    rf"API Error: 400 ({ACCOUNT_ERRORS})|Your ANTHROPIC_API_KEY belongs to a disabled"
)


class ClaudeCode(Harness):
    """Claude Code with the user's provider, login and restrictions, but no other settings."""

    program = "claude"
    title = "Claude Code"
    home_variable = "CLAUDE_CONFIG_DIR"
    min_version = (2, 1, 358)
    transcript_pattern = "projects/*/{}.jsonl"
    instruction_files = (("CLAUDE.md", ".claude/CLAUDE.md", "CLAUDE.local.md"), ("AGENTS.md",))
    rule_folders = (".claude/rules",)
    skill_folders = (".claude/skills",)

    def check(self) -> None:
        super().check()
        check_claude_tools(self.tools, self.arguments, self.servers)

    def list_unreadable(self) -> list[str]:
        return list_unreadable(self.find_home(self.environ).absolute(), self.folder)

    def build_settings(self) -> tuple[Record, dict[str, str]]:
        home = self.find_home(self.environ).absolute()
        self.writable.check_path("Your settings file", path := home / "settings.json")
        user = read_settings_file(path, json.loads)
        environ = self._build_environment(get_setting(user, "env", dict, path))
        settings = {name: user[name] for name in _PROVIDER_SETTINGS if name in user}
        for name in _HELPER_SETTINGS:
            if self.writable.folders and (command := get_setting(user, name, str, path)):
                self.writable.check_command(f"`{name}`", command, self.folder, environ)
                # In the folder, a command such as `python -m login` would load the model's files.
                target = f'/d "{home}"' if sys.platform == "win32" else shlex.quote(str(home))
                settings[name] = f"cd {target} && {command}"
        runs_commands = not {"default", *_COMMAND_TOOLS}.isdisjoint(self.tools)
        settings |= collect_restrictions(home, self.folder, runs_commands=runs_commands)
        permissions = settings["permissions"]
        if not self.can_ask:  # Grep leaves out denied files, but not those that need approval.
            permissions["deny"] += filter(_READ_RULE.match, permissions["ask"])
        permissions["ask"] += self._build_ask_rules()
        for source in sorted(self.load_instructions().sources):  # Later events depend on them.
            permissions["deny"].append(f"Edit({to_pattern(source)})")
        # The file tools stay in the folder anyway, but these rules also apply to commands.
        permissions["deny"] += [f"Read({to_pattern(p)})" for p in self.secret_paths if p.is_file()]
        if self.mcp:
            settings |= collect_server_limits(home, self.folder)
        return settings, environ

    def _build_environment(self, own: Record) -> dict[str, str]:
        environ = {
            "CLAUDE_CODE_MAX_RETRIES": "2",  # The worker waits out anything longer.
            **self.environ,
            **{k: str(v) for k, v in own.items() if not k.startswith("RESTANTE_")},
            **_VARIABLES,
        }
        return self.writable.clean_environment(environ, self.folder)

    def find_needed_variables(self) -> set[str]:
        settings, environ = self.build_settings()
        needed = find_references(" ".join(str(settings.get(name)) for name in _HELPER_SETTINGS))
        for cloud, patterns in _CLOUD_VARIABLES.items():
            if environ.get(f"CLAUDE_CODE_USE_{cloud}"):
                needed.update(patterns)
        return needed

    def find_guard_hooks(self) -> list[Path]:
        paths = list_settings_files(self.find_home(self.environ), self.folder)
        return [path for path in paths if has_guard_hooks(read_settings_file(path, json.loads))]

    def explain_denial(self, tool: str) -> str:
        if tool.startswith("mcp__"):
            if not any(tool.startswith(f"mcp__{name}__") for name in self.servers):
                return "To offer the tool, add its server to --mcp-config."
        elif tool == "Skill":
            return "With --folder-instructions, the model reads skills as files instead."
        elif tool not in self.tools and "default" not in self.tools:
            return "To offer the tool, add it to --tools."
        if self.can_ask:
            return "It was not approved, or a deny rule or the limits of --folder apply."
        return (
            "Unless a deny rule or the limits of --folder apply, allow it with --approvals or"
            f" --harness-arg=--allowedTools={tool}."
        )

    def start(
        self, run: Run, message: str, conversation_id: str | None, variables: Mapping[str, str]
    ) -> HarnessProcess:
        settings, environ = self.build_settings()
        argv = [
            self.program_path,
            *_FLAGS,
            # A helper command can contain a secret, and other users can read arguments.
            f"--settings={self.store.put(['settings', settings], settings)}",
            f"--tools={','.join(self.tools)}",
            "--permission-prompt-tool=stdio" if self.can_ask else "--permission-prompts=none",
            *([f"--resume={conversation_id}"] if conversation_id else []),
            *([f"--max-budget-usd={self.max_cost}"] if self.max_cost else []),
            *self.arguments,
        ]
        process = self._start_process(argv, {**environ, **variables})
        _send_request(process, "get_settings")
        _send_request(process, "get_session_cost")
        if self.mcp:
            run.held_message = message
        else:
            _send_message(process, message)
        return process

    def _build_ask_rules(self) -> list[str]:
        """Require permission even for read-only commands, since `grep -R` can leave the folder.

        An ask rule overrides allow rules, so a tool that the user's --allowedTools names gets none.
        """
        options = " ".join(["", *self.arguments]).split(" --")
        allowed = " ".join(o for o in options if o.startswith(("allowedTools", "allowed-tools")))
        return [tool for tool in _COMMAND_TOOLS if tool not in allowed]

    def _warn_of_missing_tools(self, run: Run) -> None:
        for tool in sorted({*self.tools} - {"default", *run.offered_tools}):
            log.warning("Claude Code does not offer %r. Check --tools and your deny rules.", tool)

    def read(self, record: Record, run: Run, process: HarnessProcess) -> PermissionRequest | None:
        _count_usage(record, run, process)
        _collect_text(record, run)
        match record:
            case {"type": "system", "subtype": "init", "session_id": str(session_id)}:
                run.conversation_id, run.offered_tools = session_id, record.get("tools", [])
                self._warn_of_missing_tools(run)
            case {"type": "system", "subtype": "api_retry"}:
                status = record.get("error_status") or "no response"
                text = f"The request to the provider failed ({status})."
                run.note_error(text, is_outage=status not in EVENT_STATUSES)
            case {"rate_limit_info": {"status": "rejected", "resetsAt": int(resets_at)}}:
                run.resets_at = resets_at
            case {"type": "assistant", "error": str(kind)}:
                run.note_error(kind, is_outage=kind not in _EVENT_ERRORS)
            case {"type": "assistant"} | {"event": {"type": "content_block_delta"}}:
                run.note_output()
                self._note_calls(record, run)
            case {"subtype": "permission_denied", "tool_name": str(tool)}:
                run.denied_tools.add(tool)  # The run may end without a result.
            case {"type": "control_response", "response": dict(response)}:
                self._read_response(response, run, process)
            case {"type": "result"}:
                _read_result(record, run)
            case {"type": "control_request", "request_id": request_id, "request": dict(request)}:
                return _read_request(request_id, request, process)
        return None

    def _note_calls(self, record: Record, run: Run) -> None:
        for block in record.get("message", {}).get("content", ()):
            match block:
                case {"type": "tool_use", "name": str(tool), "input": given}:
                    is_known = isinstance(given, dict) and not tool.startswith("mcp__")
                    targets = map(given.get, _TARGET_FIELDS) if is_known else ()
                    run.steps.append(self.describe_step(tool, next(filter(None, targets), None)))
                    # The list of offered tools has this one under its former name.
                    if {tool, "Task" if tool == "Agent" else tool}.isdisjoint(run.offered_tools):
                        run.denied_tools.add(tool)

    def _read_response(self, response: Record, run: Run, process: HarnessProcess) -> None:
        body = response.get("response", {})
        match response.get("request_id"):
            case "get_settings":
                _confirm_settings(response)
                self._start_servers(body["sources"], process)
            case "get_session_cost" if found := re.search(r"\$(\d+\.\d+)", str(body.get("text"))):
                if run.earlier_cost is None:
                    run.earlier_cost = float(found[1])
                else:
                    run.usage.cost_usd = max(0, round(float(found[1]) - run.earlier_cost, 4))
            case "mcp_set_servers":
                _send_request(process, "mcp_status")
            case "mcp_status" if run.held_message is not None:
                self._confirm_servers(body.get("mcpServers", ()), run, process)
                if not run.has_ended:
                    _send_message(process, run.held_message)
                run.held_message = None

    def _start_servers(self, sources: list[Record], process: HarnessProcess) -> None:
        if self.mcp is None:
            return
        servers = self.mcp.convert_for_claude()
        for name, server in self.mcp.local_servers.items():
            if is_command_denied(server, sources):
                del servers[name]
        servers = {self.mcp.written_names[name]: server for name, server in servers.items()}
        # Unlike --mcp-config, this works in safe mode, and reports failures.
        _send_request(process, "mcp_set_servers", servers=servers)

    def _confirm_servers(self, found: list[Record], run: Run, process: HarnessProcess) -> None:
        """End the run as an outage unless every MCP server is connected."""
        names = list(self.mcp.written_names.values()) if self.mcp else []
        states: Record = dict.fromkeys(names, "refused by Claude Code's settings")
        for server in found:
            states[name := str(server.get("name"))] = server.get("status")
            if error := server.get("error"):  # The outage goes to the server, so it omits this.
                log.warning(
                    "The MCP server %s failed: %.500r", name, process.hide_secrets(str(error))
                )
        if failed := [(name, states[name]) for name in names if states[name] != "connected"]:
            run.note_unconnected(failed)
            run.has_ended = True


def _send_request(process: HarnessProcess, subtype: str, **fields: object) -> None:
    request = {"request_id": subtype, "request": {"subtype": subtype, **fields}}
    process.write_line(json.dumps({"type": "control_request", **request}))


def _send_message(process: HarnessProcess, message: str) -> None:
    # `client_composed` turns off @ mentions and slash commands.
    turn = {"message": {"role": "user", "content": message}, "client_composed": True}
    process.write_line(json.dumps({"type": "user", **turn}))


def _collect_text(record: Record, run: Run) -> None:
    match record:
        case {"parent_tool_use_id": str()} | {"message": {"model": "<synthetic>"}}:
            pass  # A subagent or Claude Code itself wrote this.
        case {"event": {"delta": {"stop_reason": reason}}}:
            run.is_cut = reason == "max_tokens"
        case {"type": "assistant", "message": {"id": str(message_id), "content": list(blocks)}}:
            if not run.messages or (message_id != run.message_id and not run.is_cut):
                run.messages.append("")
            run.message_id = message_id
            run.messages[-1] += "".join(block.get("text", "") for block in blocks)


def _count_usage(record: Record, run: Run, process: HarnessProcess) -> None:
    """Count each model call, because a stopped run has no result with the exact totals."""
    match record:
        case {"event": {"type": "message_start", "message": {"usage": dict(used)}}}:
            names = ("input_tokens", "cache_read_input_tokens", "cache_creation_input_tokens")
            run.usage.add("input_tokens", *map(used.get, names))
            run.usage.add("turns", 1)
        case {"event": {"type": "message_delta", "usage": {"output_tokens": count}}}:
            run.usage.add("output_tokens", count)
        case {"event": {"type": "message_stop"}}:
            _send_request(process, "get_session_cost")
        # `total_cost_usd` would include the conversation's earlier runs.
        case {"type": "result", "model_usage_since_last_result": dict(models)} if models:
            run.usage = Usage(turns=run.usage.turns)
            for used in (model for model in models.values() if isinstance(model, dict)):
                names = ("inputTokens", "cacheReadInputTokens", "cacheCreationInputTokens")
                run.usage.add("input_tokens", *map(used.get, names))
                run.usage.add("output_tokens", used.get("outputTokens"))
                run.usage.add("cost_usd", used.get("costUSD"))


def _confirm_settings(response: Record) -> None:
    """Stop the run if one invalid value has made Claude Code ignore all settings, and so all rules."""
    for source in response.get("response", {}).get("sources", ()):
        match source:
            case {"source": "flagSettings", "settings": {"permissions": {"deny": [_, *_]}}}:
                return
    raise ConfigurationError(
        "Claude Code did not accept the settings with your deny rules. Run `claude doctor`, and"
        " repair the invalid value in your settings.json."
    )


def _read_result(record: Record, run: Run) -> None:
    run.has_ended = True
    run.is_over_budget = record.get("subtype") == "error_max_budget_usd"
    run.denied_tools |= {str(d.get("tool_name")) for d in record.get("permission_denials") or ()}
    text = record.get("result") or ""
    if not record.get("is_error") and record.get("subtype") == "success":
        is_collected = text and run.messages and text in run.messages[-1]
        run.answer = join_answer(run.messages if is_collected else [*run.messages, text])
        return
    status = record.get("api_error_status")
    is_outage = (
        run.is_outage
        or status not in (None, *EVENT_STATUSES)
        # The response was cut off or malformed, as from a Wi-Fi login page.
        or (run.error == "unknown" and status is None and text.startswith("API Error"))
        or (run.error is not None and _ACCOUNT_ERROR.match(text) is not None)
    )
    errors = " ".join(map(str, record.get("errors") or [record.get("subtype")]))
    run.note_error(text or errors, is_outage=is_outage)


def _read_request(
    request_id: object, request: Record, process: HarnessProcess
) -> PermissionRequest | None:
    def respond(subtype: str, **fields: object) -> None:
        response = {"subtype": subtype, "request_id": request_id, **fields}
        process.write_line(json.dumps({"type": "control_response", "response": response}))

    def allow(tool_input: Record) -> None:
        respond("success", response={"behavior": "allow", "updatedInput": tool_input})

    def deny(reason: str) -> None:
        respond("success", response={"behavior": "deny", "message": reason})

    match request:
        case {"subtype": "can_use_tool", "tool_name": str(tool), "input": dict(tool_input)}:
            return PermissionRequest(tool, tool_input, allow, deny)
    respond("error", error="This request is not supported.")
    return None
