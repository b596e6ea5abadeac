"""`listen --folder-instructions`, which gives the model a folder's instructions and skills.

The listener passes the files on as plain text. A harness that loaded them itself would also act on
their hooks, shell snippets and `allowed-tools`, and follow imports out of the folder.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatch
from pathlib import Path

from restante_agent.errors import ConfigurationError
from restante_agent.runner.listener.paths import trace_links

MAX_LENGTH = 200_000
MAX_IMPORT_DEPTH = 5
_CODE = re.compile(r"```.*?```|`[^`\n]*`", re.DOTALL)
_IMPORT = re.compile(r"(?<!\S)@([\w./~-]+\.md)\b")
_FRONT_MATTER = re.compile(r"(?:---\n(.*?\n)---\n)?(.*)", re.DOTALL)
_DESCRIPTION = re.compile(r"^description:[ >|+-]*(.*(\n+ .*)*)", re.MULTILINE)


@dataclass(slots=True, repr=False)
class FolderInstructions:
    """The instructions of one folder. Each `add` method raises ConfigurationError.

    Attributes:
        denied: Glob patterns of the absolute paths that the user's rules hide from the model.
        sources: The real paths that can contribute text, including those that do not exist yet.
        links: The symbolic links in the folder that decide which files are loaded.
        skipped: The files that exist, but must not be loaded.

    """

    folder: Path
    denied: Sequence[str] = ()
    text: str = ""
    sources: set[Path] = field(default_factory=set)
    links: set[Path] = field(default_factory=set)
    skipped: set[Path] = field(default_factory=set)

    def add_files(self, name: str) -> None:
        """Add a Markdown file, or all of those in a folder."""
        if name.endswith(".md"):
            self._add_file(self.folder / name, MAX_IMPORT_DEPTH)
        elif root := self._admit(self.folder / name):
            for path in sorted(root.rglob("*.md")):
                self._add_file(path, MAX_IMPORT_DEPTH)

    def add_skills(self, name: str, *, can_read: bool) -> None:
        """List the skills in a folder. A model that cannot read files gets their whole text."""
        root = self._admit(self.folder / name)
        for path in sorted(root.glob("*/SKILL.md")) if root else ():
            header, body = _FRONT_MATTER.findall(self._read(path))[0]
            if not body or re.search(r"(?m)^disable-model-invocation:\W*true", header):
                continue
            found = _DESCRIPTION.search(header)
            description = " ".join(found[1].split()) if found else ""
            if can_read:
                body = f"To use this skill, read {path.resolve()} and follow it."
            self._add_section(f"Skill {path.parent.name}", f"{description}\n{body}")

    def _add_file(self, path: Path, depth: int) -> None:
        if text := self._read(path).strip():
            self._add_section(f"Instructions in {os.path.relpath(path, self.folder)}", text)
            for name in _IMPORT.findall(_CODE.sub("", text)) if depth else ():
                self._add_file(path.parent / os.path.expanduser(name), depth - 1)  # noqa: PTH111 - it accepts an unknown user

    def _add_section(self, title: str, text: str) -> None:
        self.text += f"# {title}\n\n{text.strip()}\n\n"
        if len(self.text) > MAX_LENGTH:
            raise ConfigurationError(
                f"The instructions in {self.folder} exceed {MAX_LENGTH:,} characters. Shorten"
                " them, or remove --folder-instructions."
            )

    def _admit(self, path: Path) -> Path | None:
        """Record and return the real path, unless it is known already or must not be loaded."""
        real = Path(os.path.realpath(path))
        self.links.update(link for link in trace_links(path) if self.folder in link.parents)
        if real in self.sources:
            return None
        names = [p.as_posix().lower() for p in (path, real, *real.parents)]
        is_denied = any(
            fnmatch(name, pattern.lower().replace("**/", "*").rstrip("/"))
            for name in names
            for pattern in self.denied
        )
        if is_denied or self.folder not in real.parents or real.suffix != path.suffix:
            self.skipped.update(filter(os.path.exists, [path]))
            return None
        self.sources.add(real)
        return real

    def _read(self, path: Path) -> str:
        try:
            if (real := self._admit(path)) is None or not real.is_file():
                return ""
            with real.open(encoding="utf-8-sig", errors="replace") as file:
                return file.read(MAX_LENGTH + 1)
        except OSError as error:
            raise ConfigurationError(
                f"--folder-instructions cannot read {path} ({error.strerror}). Repair the file."
            ) from error
