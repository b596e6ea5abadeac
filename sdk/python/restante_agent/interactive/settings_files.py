"""Editing a harness's JSON or TOML settings file without disturbing the rest of it."""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Callable, MutableMapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

import tomlkit
from tomlkit.exceptions import TOMLKitError

from restante_agent._internal.files import write_private
from restante_agent.errors import ConfigurationError

Settings = MutableMapping[str, Any]
T = TypeVar("T", dict[str, Any], list[Any])


@dataclass(frozen=True, slots=True)
class SettingsEdit:
    """A change to one file. `apply` modifies the parsed settings, and must be idempotent.

    If `apply` replaces something of the user's, it returns a description of that.
    """

    path: Path
    apply: Callable[[Settings], str | None]

    def render(self, text: str = "") -> str:
        """Return `text` with the change applied. Raises ValueError if it is not valid settings."""
        return self._render_toml(text) if self.path.suffix == ".toml" else self._render_json(text)

    def _render_toml(self, text: str) -> str:
        expected = tomllib.loads(text)
        self.apply(expected)
        if expected == tomllib.loads(text):
            return text
        for edit in (self._edit_toml, self._surround_toml):
            with suppress(ValueError, TOMLKitError):
                if tomllib.loads(edited := edit(text)) == expected:
                    return edited
        raise ValueError("the edit would change other settings")

    def _edit_toml(self, text: str) -> str:
        """Edit in place. Around dotted keys and split tables, tomlkit can misplace a value."""
        document = tomlkit.parse(text)
        self.apply(document)
        return tomlkit.dumps(document)

    def _surround_toml(self, text: str) -> str:
        """Put new top-level keys before the text, and new tables after it."""
        keys, bracket, tables = f"\n{self._edit_toml('')}".partition("\n[")
        return f"{keys.lstrip()}{text}\n{bracket}{tables}"

    def _render_json(self, text: str) -> str:
        settings = json.loads(text.strip() or "{}")
        if not isinstance(settings, dict):
            raise ValueError("the top level is not an object")  # noqa: TRY004 - invalid content
        self.apply(settings)
        if text.strip() and settings == json.loads(text):
            return text
        indent = re.search(r"^[ \t]+(?=\")", text, re.MULTILINE)
        edited = json.dumps(settings, indent=indent[0] if indent else 2, ensure_ascii=False)
        # Only an escape can represent half of a surrogate pair.
        return edited.encode(errors="backslashreplace").decode() + "\n"

    def prepare(self) -> str | None:
        """Return the file's new content, or None if it is up to date. Nothing is written.

        Raises:
            ConfigurationError: The file cannot be read or parsed.

        """
        try:
            text = self.path.read_bytes().decode("utf-8-sig") if self.path.exists() else ""
            edited = self.render(text)
        except (OSError, ValueError, RecursionError) as error:
            raise ConfigurationError(
                f"Cannot edit {self.path}: {error}. No file was changed. Fix the file, or run the"
                " command without --write and add the settings yourself."
            ) from error
        return None if edited == text else edited

    def describe_replaced(self) -> str | None:
        """Return what the change would replace, if anything. `prepare` must have succeeded."""
        text = self.path.read_bytes().decode("utf-8-sig").strip() if self.path.exists() else ""
        parse = tomllib.loads if self.path.suffix == ".toml" else json.loads
        return self.apply(parse(text)) if text else None

    def write(self, text: str) -> None:
        """Replace the file atomically, keeping its mode, its owner and a symbolic link to it.

        Raises:
            ConfigurationError: The file cannot be written.

        """
        try:
            self.path.resolve().parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            write_private(self.path.resolve(), text.encode(), keep_access=True)
        except OSError as error:
            raise ConfigurationError(
                f"Cannot write {self.path} ({error.strerror}). Check its folder's permissions."
            ) from error


def ensure_section(settings: Settings, name: str, empty: T) -> T:
    """Return `settings[name]`, which is set to `empty` if missing. Raise ValueError for another type."""
    if name not in settings:
        settings[name] = empty
    section: T = settings[name]
    if not isinstance(section, type(empty)):
        raise ValueError(f"the setting {name} has an unexpected type")  # noqa: TRY004 - invalid content
    return section
