"""The restrictions that the user's own Claude Code has in a folder.

The listener turns off the settings files, because they can also grant access and run programs. It
passes on only the settings that remove access.
"""

from __future__ import annotations

import json
import os
import re
from pathlib import Path

from restante_agent.errors import ConfigurationError
from restante_agent.runner.harnesses.base import find_repositories, get_setting, read_settings_file
from restante_agent.runner.harnesses.process import Record

_RULE = re.compile(r"[^\s()]+(\(.+\))?", re.DOTALL)
_FILE_RULE = re.compile(r"(Read|Edit|Write|MultiEdit|NotebookEdit|Glob|Grep)\((.+)\)", re.DOTALL)
_SANDBOX_GRANT = re.compile(r"allow|autoAllow|enableWeaker|excluded|ignore|disabled")


def list_settings_files(home: Path, folder: Path) -> list[Path]:
    """Return the user's file, followed by the folder's. Some of them may not exist."""
    roots = [folder, *find_repositories(folder)]
    local = [root / ".claude/settings.local.json" for root in dict.fromkeys(roots)]
    return [home / "settings.json", folder / ".claude/settings.json", *local]


def collect_restrictions(home: Path, folder: Path, *, runs_commands: bool) -> Record:
    """Return the settings `permissions` and `sandbox`, merged from all files.

    Raises:
        ConfigurationError: A restriction is invalid, or cannot be passed on.

    """
    paths = list_settings_files(home, folder)
    rules: dict[str, list[list[str]]] = {"deny": [], "ask": []}
    permissions: Record = {}
    sandbox: Record = {}
    for path in paths:
        settings, root = read_settings_file(path, json.loads), home if path == paths[0] else folder
        own = get_setting(settings, "permissions", dict, path)
        for kind, lists in rules.items():
            if listed := get_setting(own, kind, list, path):
                lists.append([_anchor_rule(rule, root, path) for rule in listed])
        permissions |= {k: v for k, v in own.items() if re.match("block|deny", k) and v is True}
        if runs_commands:
            more = _anchor_sandbox(get_setting(settings, "sandbox", dict, path), root, path)
            sandbox = more if path == paths[0] else _tighten_sandbox(sandbox, more, path)
    for kind, lists in rules.items():
        # In one list, an exception such as `Read(!.env)` would also undo another file's rule.
        permissions[kind] = [
            rule
            for listed in lists
            for rule in listed
            if len(lists) == 1 or not re.match(r"\w+\(\s*(\./)*!", rule)
        ]
    # Otherwise, one event could remove the restrictions of the next.
    permissions["deny"] += [f"Edit({to_pattern(path)})" for path in paths]
    if not sandbox.get("enabled"):
        return {"permissions": permissions}
    return {"permissions": permissions, "sandbox": sandbox | {"autoAllowBashIfSandboxed": False}}


def collect_server_limits(home: Path, folder: Path) -> Record:
    """Return the settings that block MCP servers. A folder cannot allow more than the user."""
    limits: Record = {"deniedMcpServers": []}
    for path in list_settings_files(home, folder):
        settings = read_settings_file(path, json.loads)
        limits["deniedMcpServers"] += get_setting(settings, "deniedMcpServers", list, path)
        if "allowedMcpServers" in settings:
            limits.setdefault("allowedMcpServers", settings["allowedMcpServers"])
    return limits


def is_command_denied(server: Record, sources: list[Record]) -> bool:
    """Apply the `serverCommand` deny rules, because Claude Code sees only the launcher's command.

    `sources` are the settings that Claude Code reports, including the managed ones. A word with a
    variable matches any word.
    """
    command = [server["command"], *server["args"]]
    return any(
        len(words := rule.get("serverCommand", ())) == len(command)
        and all(word == own or "${" in word for word, own in zip(words, command, strict=True))
        for source in sources
        for rule in source.get("settings", {}).get("deniedMcpServers", ())
    )


def list_unreadable(home: Path, folder: Path) -> list[str]:
    """Return the deny and ask rules for `Read` as glob patterns of absolute paths."""
    rules = collect_restrictions(home, folder, runs_commands=False)["permissions"]
    patterns = []
    for rule in (*rules["deny"], *rules["ask"]):
        if found := re.fullmatch(r"Read\((//|~/|\./|)(.+)\)", rule):
            root = {"//": "/", "~/": f"{Path.home().resolve()}/"}.get(found[1], f"{folder}/**/")
            patterns.append(root.replace("[", "?") + found[2])
    return patterns


def _anchor_rule(rule: object, root: Path, path: Path) -> str:
    """Return a rule that means the same in any file. One leading slash stands for `root`."""
    if not isinstance(rule, str) or not _RULE.fullmatch(rule):
        raise ConfigurationError(
            f"{path} has a deny or ask rule that cannot be applied: {rule!r}. Write it as Tool or"
            " Tool(pattern)."
        )
    if (found := _FILE_RULE.fullmatch(rule)) and re.match("/(?!/)", found[2]):
        return f"{found[1]}({to_pattern(root)}{found[2]})"
    return rule


def to_pattern(path: Path) -> str:
    """Return a rule's pattern for an absolute path."""
    text = Path(os.path.realpath(path)).as_posix()
    text = re.sub(r"^([A-Za-z]):", lambda drive: f"/{drive[1].lower()}", text)
    return "/" + re.sub(r"[][*\\()]", "?", text)


def _anchor_sandbox(sandbox: Record, root: Path, path: Path) -> Record:
    def anchor(entry: object) -> object:
        return str(root / entry) if isinstance(entry, str) and entry[:1] != "~" else entry

    for entries in get_setting(sandbox, "filesystem", dict, path).values():
        if isinstance(entries, list):
            entries[:] = map(anchor, entries)
    return sandbox


def _tighten_sandbox(sandbox: Record, more: Record, path: Path) -> Record:
    """Add the restrictions in a folder's file, and leave out what it grants."""
    merged = dict(sandbox)
    for name, value in more.items():
        if name in ("filesystem", "network"):
            parts = (get_setting(settings, name, dict, path) for settings in (sandbox, more))
            merged[name] = _tighten_sandbox(next(parts), next(parts), path)
        elif name.startswith(("deny", "denied")):
            merged[name] = [x for s in (sandbox, more) for x in get_setting(s, name, list, path)]
        elif name in ("enabled", "failIfUnavailable"):
            merged[name] = sandbox.get(name) or value
        elif _SANDBOX_GRANT.match(name):
            merged |= {name: False} if value is False else {}
        elif value != sandbox.get(name):
            raise ConfigurationError(
                f"The sandbox setting `{name}` in {path} cannot be applied from a folder. Copy it"
                " to your own settings.json, or remove Bash from --tools."
            )
    return merged
