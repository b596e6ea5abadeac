"""Commands and the Python SDK start quickly, because they import only what they use."""

from __future__ import annotations

import ast
import inspect
import subprocess
import sys
from importlib import import_module

import click
import pytest
from click.shell_completion import ShellComplete
from click.testing import CliRunner

import restante_agent
from restante_agent.cli.main import main as agent_main
from restante_server.cli.main import main as server_main

ENTRY_POINTS = {
    "restante": "restante_server.cli.__main__",
    "restante-agent": "restante_agent.cli.main",
}
WORKER = "restante_agent.worker.loop"
UNUSED_MODULES = {
    "restante": {"sqlalchemy", "pydantic"},
    "restante agent create": {"alembic", "authlib", "flask", "gevent", "structlog"},
    "restante serve": {"alembic", "authlib", "flask", "gunicorn", "prometheus_client"},
    # prometheus_client reads its folder on import, so an early import hides the command's metrics.
    "restante maintain": {"prometheus_client"},
    "restante-agent": {"anyio", "httpx2", "rich", "restante_agent.types"},
    "restante-agent publish": {"keyring", "psutil", "rich", "sqlalchemy", "tomlkit", WORKER},
    "restante-agent wake": {"keyring", "rich", "tomlkit", "restante_agent.cli.listen", WORKER},
}
both_programs = pytest.mark.parametrize("main", [server_main, agent_main], ids=list(ENTRY_POINTS))


def list_imports(code: str, *arguments: str) -> set[str]:
    """Run code in a new interpreter, and return the modules that it imported."""
    program = f"import sys\ntry: {code}\nfinally: print(*sys.modules)"
    output = subprocess.check_output([sys.executable, "-c", program, *arguments], text=True)
    return set(output.splitlines()[-1].split())


@pytest.mark.parametrize("command", UNUSED_MODULES)
def test_command_does_not_import_unused_modules(command: str) -> None:
    program, *words = command.split()
    imported = list_imports(f"from {ENTRY_POINTS[program]} import main; main()", *words, "--help")
    assert "click" in imported
    assert imported & UNUSED_MODULES[command] == set()


def test_server_does_not_import_what_few_requests_need() -> None:
    imported = list_imports("import app, restante_server.serving.application")
    assert "gunicorn" in imported
    assert imported & {"alembic", "mcp_types", "webauthn", "blueprints.mcp.tools"} == set()


def test_client_does_not_import_the_worker() -> None:
    assert list_imports("from restante_agent import Client") & {"click", WORKER} == set()


def test_sdk_exports_the_objects_that_type_checkers_see() -> None:
    declared = {
        alias.name: getattr(import_module(node.module), alias.name)
        for node in ast.walk(ast.parse(inspect.getsource(restante_agent)))
        if isinstance(node, ast.ImportFrom) and node.module
        for alias in node.names
    }
    exported = dict(inspect.getmembers(restante_agent))
    for name in restante_agent.__all__:
        assert exported[name] is declared[name], name
    assert not hasattr(restante_agent, "AsyncApi")


@both_programs
def test_mistyped_command_gets_a_suggestion(main: click.Group) -> None:
    result = CliRunner().invoke(main, ["services"])
    assert "'service'" in result.output.partition("Did you mean")[2]


@both_programs
def test_shell_completes_commands_and_their_options(main: click.Group) -> None:
    complete = ShellComplete(main, {}, "program", "_COMPLETE").get_completions
    assert [item.value for item in complete([], "servi")] == ["service"]
    assert [item.value for item in complete(["service"], "--")] == ["--help"]


@pytest.mark.parametrize("module", ["gevent.monkey", "click", "sqlalchemy"])
def test_ctrl_c_while_the_server_loads_prints_no_traceback(module: str) -> None:
    program = f"""
import sys
from {ENTRY_POINTS["restante"]} import main
class Interrupt:
    def find_spec(name, *_):
        if name == {module!r}:
            raise KeyboardInterrupt
sys.meta_path.insert(0, Interrupt)
main()
"""
    command = [sys.executable, "-c", program, "serve", "--help"]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr) == (1, "\nAborted!\n")
