"""Keeping the files that a model can write apart from those that the listener runs or loads.

The listener and its children run as the user, outside the harness's sandbox.
"""

from __future__ import annotations

import glob
import os
import re
import shlex
import shutil
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from string import Template

from restante_agent.errors import ConfigurationError
from restante_agent.protocol.network import CA_VARIABLES
from restante_agent.runner.listener.paths import SEARCH_PATHS, read_interpreter, trace_links

_FILE_VARIABLES = re.compile(
    r"(BASH_)?ENV|SHELL|ZDOTDIR|TMPDIR|XDG_CONFIG_HOME|(NODE|BUN)_OPTIONS|PYTHON(HOME|USERBASE)"
    r"|LD_(PRELOAD|AUDIT)|DYLD_INSERT_LIBRARIES|GIT_(CONFIG_GLOBAL|SSH|SSH_COMMAND|ASKPASS)"
    r"|CLAUDE_(CONFIG_DIR|ENV_FILE|CODE_SHELL(_PREFIX)?)|CODEX_(HOME|CA_CERTIFICATE)|SSL_CERT_DIR"
    rf"|AWS_CONFIG_FILE|GOOGLE_APPLICATION_CREDENTIALS|{'|'.join(CA_VARIABLES)}"
)
"""The variables that name code or settings for a program to load."""
_GLOB = re.compile(r"[*?\[]")
_MOVE = "Move it out of the folder."
_INSTALL = "Install it outside the folder, and put that copy first on PATH."


@dataclass(frozen=True, slots=True)
class WritableFolders:
    """The folders that a harness may change. Each check raises ConfigurationError."""

    folders: Sequence[Path]

    def find(self, path: Path) -> Path | None:
        """Return the folder that contains a path, or any link on the way to it."""
        steps = [*(link.parent for link in trace_links(path)), Path(os.path.realpath(path))]
        for place in {place for step in steps for place in (step, *step.parents)}:
            for folder in self.folders:
                with suppress(OSError):  # On macOS, two spellings can name one folder.
                    if place.samefile(folder):
                        return folder
        return None

    def check_path(self, what: str, path: Path, remedy: str = _MOVE) -> None:
        if folder := self.find(path):
            raise ConfigurationError(
                f"{what} ({path}) is in {folder}, which the model may change, so a sender could"
                f" take control of the listener. {remedy}"
            )

    def check_python(self) -> None:
        """Check every place that this process imports from."""
        remedy = (
            "Install restante-agent in a Python environment outside the folder, and start it in"
            " another folder, without that entry in PYTHONPATH or LD_LIBRARY_PATH."
        )
        libraries = filter(None, os.environ.get("LD_LIBRARY_PATH", "").split(os.pathsep))
        for path in (sys.prefix, sys.executable, __file__, *sys.path, *libraries):
            self.check_path("The listener's Python environment", Path(path).absolute(), remedy)

    def check_harness(self, program: Path, environ: Mapping[str, str]) -> None:
        """Check a program that starts in the folder, and its interpreter."""
        names = (str(program), *read_interpreter(program))
        for found in filter(None, (shutil.which(n, path=environ.get("PATH")) for n in names)):
            self.check_path("The harness's program", path := Path(found), _INSTALL)
            if self.folders and (
                path.parent.name == "shims" or path.resolve().stem == "volta-shim"
            ):
                raise ConfigurationError(
                    f"{path} is a version manager's shim, so a file that the model writes could"
                    " choose the program. Put the real program's folder first on PATH."
                )

    def check_command(self, what: str, command: str, cwd: Path, environ: Mapping[str, str]) -> None:
        """Check the programs and files that a command line names.

        A script may get a folder as an argument, for example to check out files into it.
        """
        previous, has_script, search_path = "", False, environ.get("PATH")
        for word in _split_words(command, environ) if self.folders else ():
            path = cwd / (word.replace(".", "/") if previous == "-m" else word)
            is_file, is_folder = os.path.isfile(path), os.path.isdir(path)  # noqa: PTH112, PTH113 - they accept any text
            if program := shutil.which(word, path=search_path):
                self.check_path(f"A program in {what}", Path(program), _INSTALL)
            is_path = word.startswith(("./", "../")) or not self.find(cwd) or Path(word).root
            if is_file or (is_path and not (is_folder and has_script)):
                self.check_path(f"A file in {what}", path)
            for pattern in filter(_GLOB.search, map(str, Path(word).parents)):
                for match in glob.iglob(pattern, root_dir=cwd):  # noqa: PTH207 - it may be absolute
                    self.check_path(f"A folder that a pattern in {what} matches", cwd / match)
            for name in read_interpreter(Path(program or path)):
                if found := shutil.which(name, path=search_path):
                    self.check_path(f"An interpreter in {what}", Path(found), _INSTALL)
            has_script = (has_script or (is_file and bool(path.suffix))) and word[0] not in ";&|("
            previous = word

    def prepare_command(
        self, option: str, command: str | None, environ: Mapping[str, str]
    ) -> dict[str, str]:
        """Check a command that the listener runs beside the harness, and return its environment."""
        if command is None:
            return dict(environ)
        self.check_command(option, command, cwd := Path.cwd(), environ)
        # Git, make, npm and `python -m` load files from there without naming them.
        self.check_path(f"The working folder of {option}", cwd, "Start the listener elsewhere.")
        return self.clean_environment(environ, cwd)

    def clean_environment(self, environ: Mapping[str, str], cwd: Path) -> dict[str, str]:
        """Return the variables for a child process, without search paths into the folders."""
        cleaned = dict(environ)
        for name, value in environ.items():
            if name in SEARCH_PATHS:
                # A relative entry would mean another folder to the child.
                paths = [Path(entry).absolute() for entry in value.split(os.pathsep) if entry]
                cleaned[name] = os.pathsep.join(str(p) for p in paths if not self.find(p))
        cleaned["PATH"] = cleaned.get("PATH") or os.defpath  # An empty one means `cwd`.
        for name, value in environ.items():
            if _FILE_VARIABLES.fullmatch(name):
                self.check_command(name, f"{shlex.quote(value)} {value}", cwd, cleaned)
        if sys.platform == "win32":
            cleaned["NoDefaultCurrentDirectoryInExePath"] = "1"
        return cleaned


def _split_words(command: str, environ: Mapping[str, str]) -> Iterator[str]:
    """Yield the expanded words of a command line, the values of options, and quoted commands."""
    lexer = shlex.shlex(command.replace("`", ";"), posix=True, punctuation_chars=True)
    lexer.whitespace_split, lexer.commenters = True, ""
    lexer.escape = "" if sys.platform == "win32" else "\\"
    try:
        words = list(lexer)
    except ValueError:
        words = command.split()
    for word in words:
        for part in filter(None, (word, word.partition("=")[2].strip("\"'"))):
            expanded = Template(part).safe_substitute(environ)
            yield os.path.expanduser(expanded) or part  # noqa: PTH111 - it accepts an unknown user
        if len(word) < len(command) and re.search(r"[\s(].*/", word):
            yield from _split_words(word, environ)
