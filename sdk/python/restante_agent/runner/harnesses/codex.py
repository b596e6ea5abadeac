"""Running `codex exec`, and reading its stream of JSON records."""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import tomllib
from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime
from pathlib import Path

from restante_agent.errors import ConfigurationError
from restante_agent.runner.harnesses import codex_rules
from restante_agent.runner.harnesses.answer import join_answer
from restante_agent.runner.harnesses.arguments import pair_arguments
from restante_agent.runner.harnesses.base import (
    ACCOUNT_ERRORS,
    VERSION_TIMEOUT_SECONDS,
    Harness,
    Run,
    has_guard_hooks,
    read_settings_file,
)
from restante_agent.runner.harnesses.instructions import FolderInstructions
from restante_agent.runner.harnesses.process import HarnessProcess, Record
from restante_agent.runner.listener.environment import find_references

TOOLS = ("shell", "view_image", "web_search")
_FLAGS = ("exec", "--json", "--ignore-user-config", "--skip-git-repo-check")
_FILESYSTEM = "permissions.restante.filesystem"
_SYSTEM_FOLDERS = (
    *("/bin", "/etc", "/lib", "/lib64", "/nix/store", "/run/current-system", "/sbin", "/usr"),
    *("/Applications", "/Library", "/System", "/opt/homebrew", "/var/db"),
)
"""The folders that `:minimal` makes readable, on Linux and on macOS."""
_DISABLED_FEATURES = (
    "apps",
    "browser_use",
    "computer_use",
    "daemon_auto_start",
    "goals",
    "hooks",
    "image_generation",
    "memories",
    "multi_agent",
    "plugins",
    "shell_snapshot",
    "skill_mcp_dependency_install",
    "sleep_tool",
    "tool_suggest",
    "unbounded_connection_retries",
)
_PROVIDER_SETTINGS = (
    "model",
    "model_provider",
    "model_auto_compact_token_limit",
    "model_catalog_json",
    "model_context_window",
    "model_reasoning_effort",
    "service_tier",
    "oss_provider",
    "openai_base_url",
    "chatgpt_base_url",
    "cli_auth_credentials_store",
    "forced_login_method",
    "forced_chatgpt_workspace_id",
    "sqlite_home",
    "analytics",
    "feedback",
)
_PROVIDER_FEATURES = ("respect_system_proxy", "secret_auth_storage")
# Codex reports errors only as text. For status 400, the text is the body of the response.
_EVENT_ERROR = re.compile(
    r"^\{(?!.*(model_not_found|model is not supported))|^unexpected status (400|413|422)"
    r"|context window|incomplete response|invalid prompt|flagged",
    re.IGNORECASE | re.DOTALL,
)
_ACCOUNT_ERROR = re.compile(rf'"message": ?"({ACCOUNT_ERRORS})')
_OUTAGE = re.compile(
    r"usage limit|rate limit|quota|credits|spend cap|upgrade to|high demand|at capacity|overloaded"
    r"|status:? \d{3}|connection|stream disconnected|error sending request|server response|timed out"
    r"|(log|logged|sign|signing)[ -]in\b|(access|refresh) token|\bauth|credential"
    r"|missing environment variable|model_not_found|model is not supported",
    re.IGNORECASE,
)
_DENIAL = re.compile(
    r"\A(\w+ failed: .*(Rejected|Denied)|patch rejected|unsupported .*call|approval policy is)"
    r"|^(bwrap|sandbox-exec): "
    r"|[]:] (read-only file system|permission denied|operation not permitted)(:|,| \(|$)",
    re.IGNORECASE | re.MULTILINE,
)
_SHELL_TOOLS = ("exec_command", "shell_command", "write_stdin")


class Codex(Harness):
    """Codex with the user's provider and login, in a sandbox that can only read the folder."""

    program = "codex"
    title = "Codex"
    home_variable = "CODEX_HOME"
    min_version = (0, 177, 3)
    transcript_pattern = "sessions/*/*/*/rollout-*-{}.jsonl"
    instruction_files = (("AGENTS.md",), ("CLAUDE.md",))
    skill_folders = (".agents/skills", ".codex/skills")

    def check(self) -> None:
        if unknown := [tool for tool in self.tools if tool not in TOOLS]:
            raise ConfigurationError(
                f"Codex has no tool {unknown[0]!r}. In --tools, choose from {', '.join(TOOLS)}."
            )
        super().check()
        self._check_setting_names()

    def _check_setting_names(self) -> None:
        """Let Codex find misspelled settings, which a run ignores. Without a prompt, it exits."""
        pairs = pair_arguments(self.arguments)
        own = [f"--config={value}" for flag, value in pairs if value and flag in ("-c", "--config")]
        if not own:
            return
        settings, environ = self.build_settings()
        servers = f"--config=mcp_servers={_to_toml(settings.get('mcp_servers', {}))}"
        with suppress(subprocess.TimeoutExpired):
            errors = subprocess.run(  # noqa: S603 - the user's own harness
                [self.program_path, *_FLAGS, "--strict-config", servers, *own, "-"],
                env=environ,
                cwd=self.folder,
                input=b"",
                capture_output=True,
                timeout=VERSION_TIMEOUT_SECONDS,
                check=False,
            ).stderr.decode(errors="replace")
            if found := re.search(r"unknown configuration field (`.*?`) for -c", errors):
                raise ConfigurationError(
                    f"Codex has no setting {found[1]}. Correct it in --harness-arg=--config."
                )

    def list_unreadable(self) -> list[str]:
        rules = codex_rules.collect_path_rules(self.find_home(self.environ), self.folder)
        denied = [path for path, access in rules.items() if access == "deny"]
        return [*denied, *(path.replace("[", "?") for path in denied)]

    def load_instructions(self) -> FolderInstructions:
        found = super().load_instructions()
        # For `$name`, Codex would attach that skill, even from outside the folder.
        found.text = re.sub(r"\$(\w+|[:-])", r"${\1}", found.text)
        return found

    def build_settings(self) -> tuple[Record, dict[str, str]]:
        home = self.find_home(self.environ).absolute()
        for path in (home / "config.toml", home / "AGENTS.md", *home.glob("rules/*")):
            self.writable.check_path("Your settings file", path)
        environ = self.writable.clean_environment(self.environ, self.folder)
        settings, secrets = _select_provider(_read_config(self.environ))
        if catalog := settings.get("model_catalog_json"):
            self.writable.check_path(
                "`model_catalog_json`", self.folder / Path(catalog).expanduser()
            )
        for provider in settings.get("model_providers", {}).values():
            if auth := provider.get("auth"):  # By default, the command would run in the folder.
                cwd = home / Path(auth.get("cwd", "")).expanduser()
                command = shlex.join([auth.get("command", ""), *auth.get("args", ())])
                self.writable.check_path("`auth.cwd`", cwd)
                self.writable.check_command("`auth.command`", command, cwd, environ)
                auth["cwd"] = str(cwd)
        # Unlike --sandbox, --config also applies to a resumed conversation.
        settings |= self._build_restrictions()
        settings |= codex_rules.collect_search_limits(home, self.folder)
        settings[_FILESYSTEM] |= codex_rules.collect_path_rules(home, self.folder)
        if "shell" in self.tools or "view_image" in self.tools:
            codex_rules.check_readable(home, self.folder)
        if self._uses_command_rules():
            settings[_FILESYSTEM][str((home / "rules").resolve())] = "deny"
        self._hide_secrets(settings[_FILESYSTEM])
        values = [value for _, value in pair_arguments(self.arguments)]
        if self.writable.folders and not all(v.startswith("mcp_servers.") for v in values):
            self._protect_instructions(settings[_FILESYSTEM])
        return settings, environ | secrets | self._add_servers(settings, home)

    def _hide_secrets(self, rules: Record) -> None:
        """Deny the secrets, because they can be in a readable system folder such as /etc."""
        needed = [self.folder, *self._find_installation()]
        granted = re.findall(r"""[."'](/[^"'=]*)""", " ".join(self.arguments))
        readable = [Path(name).resolve() for name in (*_SYSTEM_FOLDERS, *granted)]
        for path in filter(os.path.exists, self.secret_paths):
            # A denied folder hides all that is in it, and Codex reads some names as patterns.
            if not (any(p.is_relative_to(path) for p in needed) or re.search(r"[][*?]", str(path))):
                rules[str(path)] = "deny"
            elif root := next(filter(path.is_relative_to, readable), None):
                raise ConfigurationError(
                    f"Codex can read {root}, and cannot hide the credentials in {path}. Move them"
                    f" out of {root}. For the listener's state, use --state-dir."
                )
        # The sandbox does not start if it must hide a path in a folder that it has hidden.
        denied = {Path(name) for name in rules if rules[name] == "deny"}
        outer = {path for path in denied if not any(p.is_relative_to(path) for p in needed)}
        for path in denied:
            if outer.intersection(path.parents):
                del rules[str(path)]

    def _protect_instructions(self, rules: Record) -> None:
        """Make the folder's instructions read-only, because later events depend on them."""
        found = self.load_instructions()
        fixed = {self.folder / name for name in (".agents", ".codex", ".git")}
        # A command could rename a folder above a read-only file, and create another in its place.
        roots = {self.folder / path.relative_to(self.folder).parts[0] for path in found.sources}
        for root in sorted(roots - fixed):
            rules.setdefault(str(root), "read")
        for link in sorted(found.links):
            if (fixed | roots).isdisjoint(link.parents):
                raise ConfigurationError(
                    f"{link} is a symbolic link, which Codex could replace with a sender's"
                    " instructions. Replace it with a copy, or with a file that imports its target"
                    " as in `@CLAUDE.md`, or remove --folder-instructions."
                )

    def _add_servers(self, settings: Record, home: Path) -> dict[str, str]:
        """Add the MCP servers to the settings, and return the variables with their secrets."""
        if self.mcp is None:
            return {}
        settings["mcp_servers"], secrets = self.mcp.convert_for_codex()
        for name, server in settings["mcp_servers"].items():
            server.update(
                codex_rules.collect_server_limits(
                    home, self.folder, name, self.mcp.written_names[name]
                )
            )
        return secrets

    def _uses_command_rules(self) -> bool:
        """Return whether to load the user's rules. Raises ConfigurationError if one is left out."""
        home = self.find_home(self.environ).absolute()
        return "shell" in self.tools and codex_rules.has_command_rules(home, self.folder)

    def find_needed_variables(self) -> set[str]:
        settings, _ = _select_provider(_read_config(self.environ))
        cloud = {"AWS_*"} if "bedrock" in settings.get("model_provider", "") else set()
        return find_provider_variables(self.environ) | find_references(str(settings)) | cloud

    def find_guard_hooks(self) -> list[Path]:
        return [
            path
            for config in codex_rules.list_settings_files(self.find_home(self.environ), self.folder)
            for path, parse in (
                (config, tomllib.loads),
                (config.with_name("hooks.json"), json.loads),
            )
            if has_guard_hooks(read_settings_file(path, parse))
        ]

    def finish(self, run: Run, process: HarnessProcess) -> None:
        self._follow_transcript(run)
        if not run.has_output and "required MCP servers failed" in process.error_text:
            # The rest of the text can quote a secret.
            reasons = dict(re.findall(r'server_name="(.+?)" reason="(.+?)"', process.error_text))
            failed = [n for n in self.servers if re.search(f"[:;] {n}: ", process.error_text)]
            run.note_unconnected((n, reasons.get(n, "failed")) for n in failed or self.servers)

    def _follow_transcript(self, run: Run) -> None:
        """Read its new lines, because Codex's output lacks denied calls and this run's usage."""
        if run.conversation_id is None:
            return
        with (
            suppress(OSError, ValueError, RecursionError),
            self._find_transcript(run.conversation_id).open("rb") as file,
        ):
            file.seek(run.transcript_offset)
            while (line := file.readline()).endswith(b"\n"):
                run.transcript_offset += len(line)
                _read_transcript_entry(entry := json.loads(line), run)
                match entry:
                    case {"payload": {"name": "exec_command", "arguments": str(arguments)}}:
                        with suppress(ValueError, LookupError, TypeError):
                            self._note_command(json.loads(arguments)["cmd"], run, -1)

    def explain_denial(self, tool: str) -> str:
        for name in self.servers:
            if tool.replace("-", "_").startswith(prefix := f"mcp__{name}__".replace("-", "_")):
                return (
                    "Unless your config.toml disables it, allow it with --harness-arg=--config="
                    f"mcp_servers.{name}.tools.{tool[len(prefix) :]}.approval_mode=approve."
                )
        if tool.startswith("mcp__"):
            return "To offer the tool, add its server to --mcp-config."
        if tool in TOOLS and tool not in self.tools:
            return "To offer the tool, add it to --tools."
        return (
            "The sandbox or one of your rules blocked it. To allow changes in the folder, use"
            f" --harness-arg=--config={_FILESYSTEM}.:workspace_roots=write."
        )

    def start(
        self, run: Run, message: str, conversation_id: str | None, variables: Mapping[str, str]
    ) -> HarnessProcess:
        settings, environ = self.build_settings()
        argv = [
            self.program_path,
            *_FLAGS,
            # A command that a rule allows stays in the sandbox, because some path is denied.
            *([] if self._uses_command_rules() else ["--ignore-rules"]),
            *(f"--config={name}={_to_toml(value)}" for name, value in settings.items()),
            *self.arguments,
            *(["resume", conversation_id] if conversation_id else []),
            "-",
        ]
        if conversation_id:
            with suppress(OSError, ValueError):
                run.transcript_offset = self._find_transcript(conversation_id).stat().st_size
        process = self._start_process(argv, {**environ, **variables})
        process.write_line(message)
        process.close_input()
        return process

    def _build_restrictions(self) -> Record:
        readable = (":minimal", ":workspace_roots", *map(str, self._find_installation()))
        return {
            **{f"features.{name}": False for name in _DISABLED_FEATURES},
            "features.shell_tool": "shell" in self.tools,
            "features.view_image": "view_image" in self.tools,
            "web_search": "cached" if "web_search" in self.tools else "disabled",
            "agents.enabled": False,
            "skills.include_instructions": False,
            "project_doc_max_bytes": 0,
            "approval_policy": "never",
            "default_permissions": "restante",
            _FILESYSTEM: dict.fromkeys(readable, "read"),
            "allow_login_shell": False,
            "shell_environment_policy.inherit": "core",  # This leaves out the provider's key.
        }

    def _find_installation(self) -> list[Path]:
        """Return Codex's own programs, which it runs inside the sandbox."""
        program = Path(self.program_path).resolve()
        npm_scopes = [folder for folder in program.parents if folder.name == "@openai"]
        return npm_scopes or [program, *program.parent.parent.glob("codex-path")]

    def _note_command(self, command: object, run: Run, source: int) -> None:
        """Note a command once. The output (1) lacks denied ones, and the transcript (-1) nested ones."""
        step = self.describe_step("shell", command)
        run.unmatched_steps[step] += source
        if run.unmatched_steps[step] * source > 0:
            run.steps.append(step)

    def _note_call(self, record: Record, run: Run) -> None:
        match record.get("type"), record.get("item"):
            case "item.started", {"type": "command_execution", "command": str(command)}:
                with suppress(ValueError, IndexError):
                    command = shlex.split(command)[-1]
                self._note_command(command, run, 1)
            case "item.started", {"server": server, "tool": tool}:
                run.steps.append(self.describe_step(f"mcp__{server}__{tool}"))
            case _, {"server": server, "tool": tool, "error": {"message": str(text)}}:
                if "requires approval" in text:
                    run.denied_tools.add(f"mcp__{server}__{tool}")
            case "item.completed", {"type": "file_change", "changes": [{"path": path}, *_]}:
                run.steps.append(self.describe_step("apply_patch", path))
            case "item.completed", {"type": "web_search", "query": query}:
                run.steps.append(self.describe_step("web_search", query))

    def read(self, record: Record, run: Run, process: HarnessProcess) -> None:
        self._follow_transcript(run)
        self._note_call(record, run)
        match record:
            case {"type": "thread.started", "thread_id": str(thread_id)}:
                run.conversation_id = thread_id
            case {"item": {"type": "agent_message", "text": str(text)}}:
                run.note_output()
                run.messages.append(text)
            case {"item": {"type": kind}} if kind != "error":  # Such an item is only a warning.
                run.note_output()
            case {"type": "error", "message": str(text)}:
                _note_error(run, text)
            case {"type": "turn.failed", "error": {"message": str(text)}}:
                _note_error(run, text)
                run.has_ended = True
            case {"type": "turn.completed"}:
                run.answer, run.has_ended = join_answer(run.messages), True


def _read_transcript_entry(entry: object, run: Run) -> None:
    match entry:
        case {"type": "token_usage_record", "payload": {"usage": dict(used)}}:
            run.usage.add("turns", 1)
            for name in ("input_tokens", "output_tokens"):
                run.usage.add(name, used.get(name))
        case {"payload": {"call_id": str(call_id), "output": output}} if call_id in run.call_names:
            parts = output if isinstance(output, list) else [{"text": output}]
            tool = run.call_names[call_id]
            find = _DENIAL.match if tool.startswith("mcp__") else _DENIAL.search
            if any(find(str(part.get("text"))) for part in parts):
                run.denied_tools.add(tool)
        case {"payload": {"call_id": str(call_id), "name": str(name)} as call}:
            if str(call.get("namespace")).startswith("mcp__"):
                name = f"{call['namespace']}__{name}"
            run.call_names[call_id] = "shell" if name in _SHELL_TOOLS else name
            if name == "view_image":  # The output has no record of it.
                run.steps.append(name)


def find_provider_variables(environ: Mapping[str, str]) -> set[str]:
    """Return the names of the variables that the user's own model provider is set up to read."""
    user = _read_config(environ)
    provider = user.get("model_providers", {}).get(user.get("model_provider"), {})
    return set(
        filter(None, [provider.get("env_key"), *provider.get("env_http_headers", {}).values()])
    )


def _read_config(environ: Mapping[str, str]) -> Record:
    return read_settings_file(Codex.find_home(environ) / "config.toml", tomllib.loads)


def _select_provider(user: Record) -> tuple[Record, dict[str, str]]:
    """Return the user's provider settings, and environment variables with their secrets.

    The settings become arguments, which the machine's other users can read.
    """
    settings = {name: user[name] for name in _PROVIDER_SETTINGS if name in user}
    features = user.get("features", {})
    settings |= {f"features.{k}": features[k] for k in _PROVIDER_FEATURES if k in features}
    secrets: dict[str, str] = {}

    def hide(secret: object) -> str:
        variable = f"RESTANTE_PROVIDER_{len(secrets)}_SECRET"
        secrets[variable] = str(secret)
        return variable

    name = user.get("model_provider")
    if provider := user.get("model_providers", {}).get(name):
        if token := provider.pop("experimental_bearer_token", None):
            provider.setdefault("env_key", hide(token))
        for header, value in provider.pop("http_headers", {}).items():
            provider.setdefault("env_http_headers", {}).setdefault(header, hide(value))
        if "name" in provider:  # A built-in provider has no name, and its retries are fixed.
            provider = {"request_max_retries": 1, "stream_max_retries": 2, **provider}
        settings["model_providers"] = {name: provider}
    return settings, secrets


def _to_toml(value: object) -> str:
    if isinstance(value, dict):
        return "{" + ",".join(f"{_to_toml(k)}={_to_toml(v)}" for k, v in value.items()) + "}"
    return json.dumps(value, ensure_ascii=False)


def _note_error(run: Run, text: str) -> None:
    is_failing = _OUTAGE.search(text) and not _EVENT_ERROR.search(text)
    run.note_error(text, is_outage=bool(is_failing or _ACCOUNT_ERROR.search(text)))
    run.resets_at = parse_reset_time(text, datetime.now().astimezone())


def parse_reset_time(text: str, now: datetime) -> float | None:
    """Return the end of the local minute that an error names, in Unix seconds."""
    if found := re.search(r"[Tt]ry again at (?:(\w+ \d+)\w\w, (\d+) )?(\d+:\d+ [AP]M)", text):
        day = f"{found[1]} {found[2]}" if found[1] else f"{now:%b %d %Y}"
        with suppress(ValueError):
            minute = datetime.strptime(f"{day} {found[3]}", "%b %d %Y %I:%M %p").astimezone()
            return minute.timestamp() + 60
    return None
