"""The process that a service runs, and how it is derived from the arguments of `listen`."""

from __future__ import annotations

import getpass
import math
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from restante_agent._internal.state_directory import state_root
from restante_agent.auth.encryption import KEY_VARIABLE, KeySource
from restante_agent.auth.store import find_login
from restante_agent.errors import ConfigurationError, LoginExpired
from restante_agent.forges.forge import FORGES
from restante_agent.harnesses.codex import find_provider_variables
from restante_agent.harnesses.mcp_config import McpConfig
from restante_agent.listener import environment
from restante_agent.listener.paths import read_interpreter
from restante_agent.protocol.network import HEADERS_VARIABLE, PROXY_VARIABLES
from restante_agent.service import stable_paths

STOP_MARGIN_SECONDS = 40
"""How long a listener gets after --drain to stop its commands and release their events."""
_MAX_DRAIN_SECONDS = 86_400
_CHECK_TIMEOUT_SECONDS = 120
_SECRET_VARIABLE = "RESTANTE_CLIENT_SECRET"


@dataclass(frozen=True, slots=True)
class CheckFailure:
    """The exit code and the error message of a listener that cannot work."""

    exit_code: int
    message: str


@dataclass(frozen=True, slots=True)
class Listener:
    """Everything that a service's file records."""

    argv: list[str]
    folder: str
    variables: dict[str, str]
    stop_seconds: int

    def check(self, depth: Literal["options", "access"]) -> CheckFailure | None:
        """Run the start-up checks of `listen` in the service's environment. Nothing is claimed."""
        session = {n: os.environ[n] for n in environment.SESSION_VARIABLES if n in os.environ}
        try:
            process = subprocess.run(  # noqa: S603 - the user's own command
                [*self.argv, "--check", depth],
                cwd=self.folder,
                env=session | self.variables,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=_CHECK_TIMEOUT_SECONDS,
                check=False,
            )
        except OSError as error:
            return CheckFailure(
                2, f"{error.filename} cannot be used ({error.strerror}). Install the service again."
            )
        except subprocess.TimeoutExpired:
            return CheckFailure(
                2, f"The listener did not start in {_CHECK_TIMEOUT_SECONDS} seconds."
            )
        if process.returncode == 0:
            return None
        output = "\n" + process.stderr.decode(errors="replace")
        message = output.rpartition("\nrestante-agent: ")[2].rpartition("\nError: ")[2]
        return CheckFailure(process.returncode, " ".join(message.splitlines()).strip())


@dataclass(frozen=True, slots=True)
class ServicePlan:
    """A listener, the needed variables that only the shell has, and warnings for the user."""

    listener: Listener
    missing: list[str]
    other_secrets: list[str]
    warnings: list[str]
    has_credentials: bool


def plan_service(
    arguments: Sequence[str], options: Mapping[str, Any], loaded: set[str]
) -> ServicePlan:
    """Return the service that runs `listen` with these arguments, as this shell would run it.

    `options` are the parsed arguments, and `loaded` names the variables of --env-file.

    Raises:
        ConfigurationError: An argument contains a secret.

    """
    has_credentials = True
    environment.refuse_secrets(arguments, os.environ)
    shell = {name: value for name, value in os.environ.items() if value and name not in loaded}
    variables = _get_defaults() | environment.select_settings(shell)
    needed, warnings = _find_needed_variables(options), []
    if not options["secret_file"] and not os.environ.get(_SECRET_VARIABLE):
        try:
            login = find_login(options["url"], options["client_id"], base=options["state_dir"])
        except (ConfigurationError, LoginExpired) as error:
            warnings.append(str(error))
            has_credentials = False
        else:  # Name the agent, so that another agent's login cannot change or break the service.
            variables |= {"RESTANTE_URL": login.base_url, "RESTANTE_CLIENT_ID": login.agent_id}
            if login.place() is KeySource.ENVIRONMENT:
                needed.add(KEY_VARIABLE)
            elif login.place() is KeySource.KEYCHAIN:
                warnings.append(
                    "After a restart, the service waits until your keychain is unlocked. To avoid"
                    " that, run `restante-agent login --no-keychain`."
                )
    left_out = shell.keys() - variables.keys() - set(environment.SESSION_VARIABLES)
    others = left_out - needed - {_SECRET_VARIABLE, KEY_VARIABLE}
    secrets = sorted(name for name in others if environment.is_secret(name, shell[name]))
    # The interpreter itself is a link, which would lead out of its virtual environment.
    python = Path(
        stable_paths.make_lasting(str(Path(sys.executable).parent)), Path(sys.executable).name
    )
    listener = Listener(
        argv=[str(python), "-P", "-m", "restante_agent", "listen", *arguments],
        folder=str(Path.cwd()),
        variables=stable_paths.make_variables_lasting(variables),
        stop_seconds=math.ceil(min(_MAX_DRAIN_SECONDS, options["drain_seconds"]))
        + STOP_MARGIN_SECONDS,
    )
    warnings += _describe_fragile_paths(listener, options, loaded)
    return ServicePlan(listener, sorted(needed & left_out), secrets, warnings, has_credentials)


def _describe_fragile_paths(
    listener: Listener, options: Mapping[str, Any], loaded: set[str]
) -> list[str]:
    """Return warnings about recorded paths that may not last. `loaded` names --env-file's variables."""
    python, *arguments = listener.argv
    paths = [(f"The current folder {listener.folder}", listener.folder), (python, python)]
    paths += [(p, p) for p in re.findall(r"(?<![^\s='\"<>])/[^\s'\";|&]+", " ".join(arguments))]
    for name, value in listener.variables.items():
        paths += [(f"{path} in {name}", path) for path in stable_paths.split_paths(name, value)]
    for name in sorted(loaded):  # These values are secrets.
        paths += [
            (f"A path in {name}", p) for p in stable_paths.split_paths(name, os.environ[name])
        ]
    programs, search_path = [python], listener.variables.get("PATH")
    for command in (
        options["harness"],
        options["command"],
        options["only_if"],
        options["on_result"],
    ):
        if program := shutil.which((command or "").strip().partition(" ")[0], path=search_path):
            found = [shutil.which(n, path=search_path) for n in read_interpreter(Path(program))]
            programs += [program, *filter(None, found)]
    return [*stable_paths.describe_temporary(paths), *stable_paths.describe_versioned(programs)]


def _get_defaults() -> dict[str, str]:
    variables = {"HOME": str(Path.home()), "RESTANTE_STATE_DIR": str(state_root())}
    with suppress(KeyError, OSError):  # Claude Code finds its keychain entry by the user's name.
        variables |= dict.fromkeys(("USER", "LOGNAME"), getpass.getuser())
    return variables


def _find_needed_variables(options: Mapping[str, Any]) -> set[str]:
    """Return the names of the variables that the listener is known to use if they are set."""
    needed = {"RESTANTE_URL", HEADERS_VARIABLE}
    for command in (options["command"], options["only_if"], options["on_result"]):
        needed |= environment.find_references(command or "")
    if not options["secret_file"]:
        needed.add(_SECRET_VARIABLE)
    if harness := options["harness"]:
        needed |= environment.find_harness_secrets(harness, os.environ)
    if options["review"] or "github-comment" in (options["on_result"] or ""):
        needed |= {name for forge in FORGES.values() for name in forge.variables}
    if options["mcp_config"]:
        needed |= McpConfig.read(options["mcp_config"]).variables
    if harness == "codex":
        needed |= find_provider_variables(os.environ)
    if harness or options["proxy"] is None:
        needed.update(PROXY_VARIABLES)
    return needed
