"""The restrictions that the user's own Codex has in a folder.

The listener turns off the settings files, because they can also grant access and run programs. It
passes on only the settings that remove access.
"""

from __future__ import annotations

import os
import re
import tomllib
from collections.abc import Iterator
from itertools import product
from pathlib import Path

from restante_agent.errors import ConfigurationError
from restante_agent.runner.harnesses.base import find_repositories, get_setting, read_settings_file
from restante_agent.runner.harnesses.process import Record

_RESTRICTING_RULE = re.compile(r"""(?m)^(?!\s*#).*["'](forbidden|prompt)["']""")
_ROOTS = (":workspace_roots", ":project_roots")
_SYSTEM_PATHS = (":root", ":minimal", ":tmpdir", ":slash_tmp")


def list_settings_files(home: Path, folder: Path) -> list[Path]:
    """Return the user's file, and then those from the repository's root down to the folder."""
    folders = [folder, *folder.parents]
    depth = max((n for n, p in enumerate(folders) if p in find_repositories(folder)), default=0)
    return [home / "config.toml", *(path / ".codex/config.toml" for path in folders[depth::-1])]


def collect_path_rules(home: Path, folder: Path) -> dict[str, str]:
    """Return the denied paths of the selected permission profiles, and the folder's read-only ones.

    Raises:
        ConfigurationError: A restriction is invalid, or cannot be passed on.

    """
    paths, denied = list_settings_files(home, folder), {}
    # Otherwise, one event could remove the restrictions of the next through a linked file.
    sources = [path.resolve() for path in paths if path.is_file() and path.resolve() != path]
    read_only = {path: "read" for path in sources if folder in path.parents}
    for path, name, access in _list_entries(paths):
        if name in _SYSTEM_PATHS or access == "write":  # The listener's profile decides these.
            continue
        target = _locate(name, folder)
        if access == "read":  # Anywhere else, or through a link, this would grant access.
            if folder in target.parents and str(target) == os.path.realpath(target):
                read_only[target] = "read"
        elif access in ("deny", "none") and (name.startswith(_ROOTS) or name[:1] != ":"):
            denied[target] = "deny"
        else:
            raise ConfigurationError(
                f"{path} has a `filesystem` rule that cannot be applied: {name!r}. Use an absolute"
                " path or :workspace_roots, with read, write or deny."
            )
    # The most specific entry wins, so a read-only path would open a part of a denied one.
    kept = {
        target: access
        for target, access in read_only.items()
        if not any(parent in denied for parent in target.parents if parent.is_relative_to(folder))
    }
    return {str(target): access for target, access in (kept | denied).items()}


def check_readable(home: Path, folder: Path) -> None:
    """Raise ConfigurationError if the selected profile grants less than the whole folder."""
    paths = list_settings_files(home, folder)
    for entries in (list(_list_entries(paths[:1])), list(_list_entries(paths))):
        granted = [
            _locate(name.removesuffix("/**"), folder)
            for _, name, access in entries
            if access in ("read", "write")
        ]
        if entries and not any(folder.is_relative_to(os.path.realpath(path)) for path in granted):
            raise ConfigurationError(
                f"The permission profile in {entries[0][0]} does not let Codex read all of {folder}."
                " Choose a --folder that it may read, or grant :workspace_roots in the profile."
            )


def _locate(name: str, folder: Path) -> Path:
    root, _, rest = name.partition("/")
    if root == ":root":
        return Path(folder.anchor)
    return folder / (rest if root in _ROOTS else os.path.expanduser(name))  # noqa: PTH111 - it accepts an unknown user


def _list_entries(paths: list[Path]) -> Iterator[tuple[Path, str, object]]:
    """Yield the file, path and access of each entry in a selected profile, or one that it extends."""
    files = {path: read_settings_file(path, tomllib.loads) for path in paths}
    selected = [get_setting(s, "default_permissions", str, path) for path, s in files.items()]
    seen = {""}
    while selected:
        if (profile_name := selected.pop()) in seen:
            continue
        seen.add(profile_name)
        if profile_name.startswith(":"):  # Every built-in profile can read everything.
            yield paths[0], ":root", "read"
        for path, settings in files.items():
            profiles = get_setting(settings, "permissions", dict, path)
            profile = get_setting(profiles, profile_name, dict, path)
            selected.append(get_setting(profile, "extends", str, path))
            for name, value in get_setting(profile, "filesystem", dict, path).items():
                if isinstance(value, dict):
                    yield from ((path, f"{name}/{k}", access) for k, access in value.items())
                elif name != "glob_scan_max_depth":
                    yield path, name, value


def collect_search_limits(home: Path, folder: Path) -> Record:
    """Return the setting that limits web searches to the domains that every file allows."""
    allowed: list[str] | None = None
    for path in list_settings_files(home, folder):
        match read_settings_file(path, tomllib.loads):
            case {"tools": {"web_search": {"allowed_domains": [_, *_] as domains}}}:
                allowed = [domain for domain in domains if allowed is None or domain in allowed]
    if allowed is None:
        return {}
    return {"tools.web_search.allowed_domains": allowed} if allowed else {"web_search": "disabled"}


def collect_server_limits(home: Path, folder: Path, *names: str) -> Record:
    """Return the settings that restrict the tools of the MCP server with these names."""
    limits: Record = {"disabled_tools": [], "tools": {}}
    for path, name in product(list_settings_files(home, folder), dict.fromkeys(names)):
        servers = get_setting(read_settings_file(path, tomllib.loads), "mcp_servers", dict, path)
        server = get_setting(servers, name, dict, path)
        limits["disabled_tools"] += get_setting(server, "disabled_tools", list, path)
        if "enabled_tools" in server:
            listed = get_setting(server, "enabled_tools", list, path)
            limits["enabled_tools"] = [
                t for t in limits.get("enabled_tools", listed) if t in listed
            ]
        _tighten_mode(limits, server, "default_tools_approval_mode")
        for tool in (tools := get_setting(server, "tools", dict, path)):
            own = get_setting(tools, tool, dict, path)
            if (
                own.get("approval_mode") == "prompt"
                or limits.get("default_tools_approval_mode") != "prompt"
            ):
                _tighten_mode(limits["tools"].setdefault(tool, {}), own, "approval_mode")
    return limits


def _tighten_mode(limits: Record, settings: Record, name: str) -> None:
    if settings.get(name) in ("prompt", "writes") and limits.get(name) != "prompt":
        limits[name] = settings[name]


def has_command_rules(home: Path, folder: Path) -> bool:
    """Return whether the user has rules that forbid a command, or require approval for it.

    Raises:
        ConfigurationError: Only the folder has such a rule. Codex would load it only together with
            the folder's MCP servers and other settings.

    """
    own, *others = (_read_rules(path.parent) for path in list_settings_files(home, folder))
    for rules in others:
        for path, text in rules.items():
            if text not in own.values():
                raise ConfigurationError(
                    f"{path} restricts commands, but the listener cannot load rules from a folder."
                    f" Review the file and copy it to {home / 'rules'}, or remove shell from --tools."
                )
    return bool(own)


def _read_rules(settings_folder: Path) -> dict[Path, str]:
    paths = settings_folder.glob("rules/*.rules")
    texts = {p: read_settings_file(p, lambda text: {"text": text}).get("text", "") for p in paths}
    return {path: text for path, text in texts.items() if _RESTRICTING_RULE.search(text)}
