"""The process that test commands are forked from: `python -m tests.support.template FD [serve]`.

Each byte on the socket FD comes with a JSON file `{argv, env, cwd, stdout, stderr}` and a pipe. The
PID and then the exit code are written to the pipe, four bytes each. The process exits when the socket
closes.
"""

# ruff: noqa: E402 - gevent patches before anything else is imported
from __future__ import annotations

import sys

SERVES = sys.argv[2:] == ["serve"]

# The original functions, saved before gevent patches them.
from os import fork, waitpid
from signal import SIG_DFL, SIG_IGN, SIGCHLD, SIGHUP, signal
from socket import recv_fds, socket

if SERVES:
    from gevent import monkey

    monkey.patch_all()

import gc
import importlib
import json
import os
import shutil
import tempfile
import traceback
from collections.abc import Callable, Sequence
from functools import cache
from typing import Any

from flask import Flask
from jinja2 import FileSystemBytecodeCache
from werkzeug.routing import Rule

from restante_server.cli.main import COMMANDS, main
from tests.support.processes import die_with_parent

COMMAND_MODULES = tuple(
    f"restante_server.cli.{location.partition(':')[0]}" for location, _ in COMMANDS.values()
)
SERVING = (
    "restante_server.cli.serve",
    "restante_server.serving.application",
    "app",
    "blueprints.mcp.endpoint",
    "restante.members.relying_party",
)


def imported(modules: Sequence[str]) -> None:
    """Import the program. The metrics files of this process are never read."""
    folder = tempfile.mkdtemp(prefix="restante-template-")
    os.environ["PROMETHEUS_MULTIPROC_DIR"] = folder
    gc.disable()
    for module in modules:
        importlib.import_module(module)
    shutil.rmtree(folder)
    gc.freeze()
    gc.enable()


def compile_less(template_cache: str) -> None:
    """Make servers share their compiled templates, and compile a route's URL builder on first use."""
    Flask.jinja_options["bytecode_cache"] = FileSystemBytecodeCache(template_cache)
    compile_builder = Rule._compile_builder

    def compile_on_first_use(*rule_and_options: Any) -> Callable[..., tuple[str, str]]:
        get_builder = cache(lambda: compile_builder(*rule_and_options))

        def build(*args: Any, **values: Any) -> tuple[str, str]:
            return get_builder()(*args, **values)

        return build

    Rule._compile_builder = compile_on_first_use  # type: ignore[method-assign, assignment]


def fork_for_each(line: socket) -> None:
    """Fork for each request until the test process exits."""
    signal(SIGCHLD, SIG_IGN)
    tie = die_with_parent()
    while True:
        _, received, _, _ = recv_fds(line, 1, 2)
        if not received:
            return
        request_file, status_pipe = received
        with os.fdopen(request_file) as file:
            request = json.load(file)
        if fork() == 0:
            line.close()
            if tie:
                tie()
            _watch(request, status_pipe)
        os.close(status_pipe)


def _watch(request: dict[str, Any], status_pipe: int) -> None:
    """In the first fork, start the command, wait for it and report its exit code."""
    signal(SIGCHLD, SIG_DFL)
    tie = die_with_parent()
    pid = fork()
    if pid == 0:
        if tie:
            tie()
        os.close(status_pipe)
        os._exit(_become(**request))
    os.write(status_pipe, pid.to_bytes(4, "little"))
    _, status = waitpid(pid, 0)
    code = os.waitstatus_to_exitcode(status)
    os.write(status_pipe, code.to_bytes(4, "little", signed=True))
    os._exit(0)


def _become(argv: list[str], env: dict[str, str], cwd: str, stdout: str, stderr: str) -> int:
    """In the second fork, run the command in a new session and return its exit code."""
    os.setsid()
    signal(SIGHUP, SIG_DFL)  # A test run under nohup ignores it.
    opened = (
        os.open(os.devnull, os.O_RDONLY),
        *(os.open(p, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600) for p in (stdout, stderr)),
    )
    for number, descriptor in enumerate(opened):
        os.dup2(descriptor, number)
        os.close(descriptor)
    os.environ.clear()
    os.environ.update(env)
    os.chdir(cwd)
    sys.argv = argv
    code = 1
    try:
        main(prog_name=argv[0])
        code = 0
    except SystemExit as end:
        code = end.code if isinstance(end.code, int) else int(end.code is not None)
    except BaseException:  # noqa: BLE001 - told and ended, as an interpreter does
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
    return code


if __name__ == "__main__":
    imported(("flask_migrate", *(SERVING if SERVES else COMMAND_MODULES)))
    with tempfile.TemporaryDirectory(prefix="restante-jinja-") as cache_folder:
        compile_less(cache_folder)
        fork_for_each(socket(fileno=int(sys.argv[1])))
    os._exit(0)
