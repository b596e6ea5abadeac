"""Running Claude Code in print mode, and reading its stream of JSON records."""

from __future__ import annotations

import json
import logging
import re
from collections.abc import Mapping

from restante_agent.cli.harness.base import (
    ACCOUNT_ERRORS,
    EVENT_STATUSES,
    Harness,
    PermissionRequest,
    Run,
    read_settings_file,
)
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
    "CLAUDE_CODE_DISABLE_ATTACHMENTS": "1",
    "CLAUDE_CODE_DISABLE_AUTO_MEMORY": "1",  # All senders would share it.
    "CLAUDE_CODE_DISABLE_BACKGROUND_TASKS": "1",  # They would end after the result.
    "CLAUDE_CODE_DISABLE_GIT_INSTRUCTIONS": "1",  # They include the status and recent commits.
}
_PROVIDER_SETTINGS = (
    "apiKeyHelper",
    "awsAuthRefresh",
    "awsCredentialExport",
    "gcpAuthRefresh",
    "proxyAuthHelper",
    "forceLoginMethod",
    "forceLoginOrgUUID",
    "model",
    "modelOverrides",
    "effortLevel",
    "cleanupPeriodDays",  # The default could delete transcripts that the user wants to keep.
)
_COMMAND_TOOLS = ("Bash", "Monitor", "PowerShell")
_EVENT_ERRORS = ("invalid_request", "max_output_tokens", "unknown")
_ACCOUNT_ERROR = re.compile(
    rf"API Error: 400 ({ACCOUNT_ERRORS})|Your ANTHROPIC_API_KEY belongs to a disabled"
)


class ClaudeCode(Harness):
    """Claude Code with the user's provider, login and deny rules, but no other settings."""

    program = "claude"
    title = "Claude Code"
    home_variable = "CLAUDE_CONFIG_DIR"
    min_version = (2, 1, 358)
    transcript_pattern = "projects/*/{}.jsonl"

    def read_user_settings(self) -> Record:
        home = self.find_home(self.environ)
        settings = read_settings_file(path := home / "settings.json", json.loads)
        for name in ("env", "permissions"):
            if not isinstance(settings.setdefault(name, {}), dict):
                raise ConfigurationError(f"`{name}` in {path} must be an object. Repair the file.")
        return settings

    def start(
        self, message: str, conversation_id: str | None, variables: Mapping[str, str]
    ) -> HarnessProcess:
        user = self.read_user_settings()
        settings = {name: user[name] for name in _PROVIDER_SETTINGS if name in user}
        settings["permissions"] = {
            "deny": user["permissions"].get("deny", []),
            "ask": self._build_ask_rules(),
        }
        argv = [
            self.find_program(),
            *_FLAGS,
            # A helper command can contain a secret, and other users can read arguments.
            f"--settings={self.store.put(['settings', settings], settings)}",
            f"--tools={','.join(self.tools)}",
            "--permission-prompt-tool=stdio" if self.can_ask else "--permission-prompts=none",
            *([f"--resume={conversation_id}"] if conversation_id else []),
            *self.arguments,
        ]
        environ = {
            "CLAUDE_CODE_MAX_RETRIES": "2",  # The worker waits out anything longer.
            **self.environ,
            **{k: str(v) for k, v in user["env"].items() if not k.startswith("RESTANTE_")},
            **_VARIABLES,
            **variables,
        }
        process = HarnessProcess(argv, environ, self.folder)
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

    def read(self, record: Record, run: Run, process: HarnessProcess) -> PermissionRequest | None:
        match record:
            case {"type": "system", "subtype": "init", "session_id": str(session_id)}:
                run.conversation_id = session_id
                for tool in sorted({*self.tools} - {"default", *record.get("tools", ())}):
                    log.warning("Claude Code does not offer the tool %r. Check --tools.", tool)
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
            case {"type": "result"}:
                _read_result(record, run)
            case {"type": "control_request", "request_id": request_id, "request": dict(request)}:
                return _read_request(request_id, request, process)
        return None


def _read_result(record: Record, run: Run) -> None:
    run.has_ended = True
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
