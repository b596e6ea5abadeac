"""Finding the mistakes in an --exec command that would fail every event, without running it."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Sequence
from itertools import dropwhile
from pathlib import Path

from restante_agent.errors import ConfigurationError
from restante_agent.listener.paths import read_interpreter
from restante_agent.listener.processes import SHELL

_INTERPRETER = re.compile(r"(sh|bash|zsh|node|perl|ruby|python[\d.]*)(\.exe)?")
_SCRIPT = re.compile(r"(?!-)[\w ./\\:-]+\.(sh|[cm]?[jt]s|pl|rb|py)")
_CMD_BUILTIN = re.compile(
    r"call|cd|chdir|cls|copy|date|del|dir|echo\.?|erase|exit|for|if|md|mkdir|mklink|move|path|pushd"
    r"|rd|rem|ren|rename|rmdir|set|setlocal|start|time|title|type|ver"
)
_LITERAL = re.compile(r"[\w./-]+")
_QUOTED = re.compile(r"""\\.|'[^']*'|"(?:\\.|\$\([^)]*\)|[^"])*+\"""", re.DOTALL)
_ASSIGNMENT = re.compile(r"(?!PATH=)\w+=")


def check_command(argv: Sequence[str], option: str = "--exec") -> None:
    """Raise ConfigurationError for a missing program or script, or for invalid shell syntax."""
    program, *arguments = argv
    if (path := shutil.which(program)) is None:
        raise ConfigurationError(_describe_missing(program))
    # If `env` cannot find the interpreter, the command starts, and then fails every event.
    for name in read_interpreter(Path(path))[1:]:
        if _INTERPRETER.fullmatch(name) and shutil.which(name) is None:
            raise ConfigurationError(
                f"{program!r} needs the program {name!r}. Install it, or add its folder to PATH."
            )
    if sys.platform == "win32" and argv[:-1] == SHELL:
        first = re.match(r"\s*([\w.-]+)(?=[\s|&<>])(?!.*\|\|)", argv[-1])
        if first and not _CMD_BUILTIN.fullmatch(first[1].lower()):
            check_command([first[1]])
    if not arguments or not _INTERPRETER.fullmatch(Path(program).name):
        return
    if program == "/bin/sh" and arguments[:-1] == ["-c"]:
        _check_shell_line(arguments[-1], option)
    elif _SCRIPT.fullmatch(arguments[0]) and not Path(arguments[0]).exists():
        raise ConfigurationError(
            f"Cannot find the script {arguments[0]!r}. Check its path in {option}."
        )


def _describe_missing(program: str) -> str:
    if sys.platform == "win32" or not os.path.isfile(program):  # noqa: PTH113 - never raises
        return f"Cannot find the program {program!r}. Check its name, its permissions and PATH."
    if "/" not in program:
        return f"Cannot find the program {program!r} on PATH. Use ./{program} for the file here."
    return f"The file {program!r} is not executable. Run `chmod +x {shlex.quote(program)}`."


def _check_shell_line(line: str, option: str) -> None:
    if (parsed := _run_shell("-n", "-c", line)).returncode:
        raise ConfigurationError(f"The {option} command cannot be parsed: {parsed.stderr.strip()}")
    for words in _split_first_pipeline(line):
        argv = list(dropwhile(_ASSIGNMENT.match, words))
        if not argv or not _LITERAL.fullmatch(argv[0]):
            return
        found = _run_shell("-c", 'command -v "$0"', argv[0]).stdout
        if found and "/" not in found:  # A keyword or a built-in command changes what follows.
            return
        check_command(argv, option)


def _split_first_pipeline(line: str) -> list[list[str]]:
    """Return the commands that always run first. Later ones may depend on what these do."""
    line = _QUOTED.sub("$_", line)  # Like a variable, quoted text is never checked.
    if re.search(r"\|\||\(\s*\)", line):  # It has a fallback or defines a function.
        return []
    pipeline = re.split(r"[;&\n#`({]", line)[0]
    return [command.split() for command in re.split(r"(?<!>)\|", pipeline)]


def _run_shell(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(  # noqa: S603 - the shell only parses and looks up the user's own command
        ["/bin/sh", *arguments], capture_output=True, text=True, errors="replace", check=False
    )
