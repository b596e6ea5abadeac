"""Running Claude Code in print mode, and reading its stream of JSON records."""

from __future__ import annotations

import json
import logging
import re
import shlex
import sys
from collections.abc import Mapping
from pathlib import Path

from restante_agent.cli.harness.base import (
    ACCOUNT_ERRORS,
    EVENT_STATUSES,
    Harness,
    PermissionRequest,
    Run,
    get_setting,
    has_guard_hooks,
    read_settings_file,
)
from restante_agent.cli.harness.claude_rules import collect_restrictions, list_settings_files
from restante_agent.cli.harness.process import HarnessProcess, Record
from restante_agent.errors import ConfigurationError

log = logging.getLogger("restante_agent")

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
_COMMAND_TOOLS = ("Bash", "Monitor", "PowerShell")
_READ_RULE = re.compile(r"Read\((?!\s*(\./)*!)")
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

    def check(self) -> None:
        if any(argument.partition("=")[0] == "--settings" for argument in self.arguments):
            raise ConfigurationError(
                "--harness-arg=--settings would replace your deny and ask rules. Use flags such as"
                " --harness-arg=--allowedTools=RULE instead."
            )
        super().check()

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
        return settings, environ

    def _build_environment(self, own: Record) -> dict[str, str]:
        environ = {
            "CLAUDE_CODE_MAX_RETRIES": "2",  # The worker waits out anything longer.
            **self.environ,
            **{k: str(v) for k, v in own.items() if not k.startswith("RESTANTE_")},
            **_VARIABLES,
        }
        return self.writable.clean_environment(environ, self.folder)

    def find_guard_hooks(self) -> list[Path]:
        paths = list_settings_files(self.find_home(self.environ), self.folder)
        return [path for path in paths if has_guard_hooks(read_settings_file(path, json.loads))]

    def explain_denial(self, tool: str) -> str:
        if tool not in self.tools and "default" not in self.tools:
            return "To offer the tool, add it to --tools."
        if self.can_ask:
            return "It was not approved, or a deny rule or the limits of --folder apply."
        return (
            "Unless a deny rule or the limits of --folder apply, allow it with --approvals INBOX or"
            f" --harness-arg=--allowedTools={tool}."
        )

    def start(
        self, message: str, conversation_id: str | None, variables: Mapping[str, str]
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
            *self.arguments,
        ]
        process = HarnessProcess(argv, {**environ, **variables}, self.folder)
        request = {"request_id": "settings", "request": {"subtype": "get_settings"}}
        process.write_line(json.dumps({"type": "control_request", **request}))
        # `client_composed` turns off @ mentions and slash commands.
        turn = {"message": {"role": "user", "content": message}, "client_composed": True}
        process.write_line(json.dumps({"type": "user", **turn}))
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
                run.denied_tools |= _list_called_tools(record) - {*run.offered_tools}
            case {"subtype": "permission_denied", "tool_name": str(tool)}:
                run.denied_tools.add(tool)  # The run may end without a result.
            case {"type": "control_response", "response": {"request_id": "settings"} as response}:
                _confirm_settings(response)
            case {"type": "result"}:
                _read_result(record, run)
            case {"type": "control_request", "request_id": request_id, "request": dict(request)}:
                return _read_request(request_id, request, process)
        return None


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


def _list_called_tools(record: Record) -> set[str]:
    blocks = record.get("message", {}).get("content", ())
    return {str(block.get("name")) for block in blocks if block.get("type") == "tool_use"}


def _read_result(record: Record, run: Run) -> None:
    run.has_ended = True
    run.denied_tools |= {str(d.get("tool_name")) for d in record.get("permission_denials") or ()}
    text = record.get("result") or ""
    if not record.get("is_error") and record.get("subtype") == "success":
        run.answer = text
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
