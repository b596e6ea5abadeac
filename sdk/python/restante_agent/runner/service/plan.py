"""The process that a service runs, and how it is derived from the arguments of `listen`.

Paths that a logout, a reboot or an update would remove are kept out of the service.
"""

from __future__ import annotations

import getpass
import math
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from restante_agent._internal.state_directory import state_root
from restante_agent.auth.encryption import KEY_VARIABLE, KeySource
from restante_agent.auth.store import find_login
from restante_agent.errors import ConfigurationError, LoginExpired
from restante_agent.protocol.network import HEADERS_VARIABLE, PROXY_VARIABLES
from restante_agent.runner.forges.forge import FORGES
from restante_agent.runner.harnesses.codex import find_provider_variables
from restante_agent.runner.harnesses.mcp_config import McpConfig
from restante_agent.runner.listener import environment
from restante_agent.runner.listener.paths import (
    MAX_LINKS,
    SEARCH_PATHS,
    follow_link,
    read_interpreter,
    trace_links,
)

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
    python = Path(make_lasting(str(Path(sys.executable).parent)), Path(sys.executable).name)
    listener = Listener(
        argv=[str(python), "-P", "-m", "restante_agent", "listen", *arguments],
        folder=str(Path.cwd()),
        variables=make_variables_lasting(variables),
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
        paths += [(f"{path} in {name}", path) for path in split_paths(name, value)]
    for name in sorted(loaded):  # These values are secrets.
        paths += [(f"A path in {name}", p) for p in split_paths(name, os.environ[name])]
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
    return [*describe_temporary(paths), *describe_versioned(programs)]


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


_SESSION_PATH = re.compile(r"^/((var/)?run/user|dev/(shm|fd)|proc)/|/fnm_multishells/")
_TEMPORARY_PATH = re.compile(r"/(private/)?(tmp|var/tmp|var/folders)/")
_VERSIONED_PATH = re.compile(
    r"/(Cellar|Caskroom|versions|node-versions|installs)/([^/]+/)?v?\d+\.\d+\.\d|^/nix/store/"
    r"|/(archive-v\d+|_npx|\.cache/pipx|Caches/pipx)/"
)


def make_lasting(text: str) -> str:
    """Replace the temporary links in an absolute path with their targets.

    Other links stay, because an update points them to the new version.
    """
    for _ in range(MAX_LINKS):
        path = Path(text)
        links = filter(os.path.islink, (*reversed(path.parents), path))
        if (link := next(filter(_is_temporary, links), None)) is None:
            break
        target = follow_link(path, link)
        text = os.path.realpath(target) if ".." in target.parts else str(target)
    return text


def make_variables_lasting(variables: Mapping[str, str]) -> dict[str, str]:
    """Apply `make_lasting` to every path in these variables."""
    return {
        name: os.pathsep.join(map(make_lasting, split_paths(name, value)))
        for name, value in variables.items()
    }


def split_paths(name: str, value: str) -> list[str]:
    """Return the entries of a search path, or else the variable's whole value."""
    return value.split(os.pathsep) if name in SEARCH_PATHS else [value]


def describe_temporary(paths: Iterable[tuple[str, str]]) -> Iterator[str]:
    """Yield a warning for each temporary path. A pair has the path's description and the path."""
    for what, text in dict.fromkeys(paths):
        path = Path(text)
        if path.is_absolute() and any(
            map(_is_temporary, (path, *trace_links(path), Path(os.path.realpath(path))))
        ):
            yield (
                f"{what} may be gone after a logout or a reboot. If the service needs it, use a"
                " permanent folder, and install the service again."
            )


def describe_versioned(programs: Iterable[str]) -> Iterator[str]:
    """Yield a warning for each program in a cache, or in the folder of one version."""
    for program in filter(_VERSIONED_PATH.search, dict.fromkeys(programs)):
        yield (
            f"{program} is in a folder that an update or a cleanup can remove. Install the service"
            " again after that happens."
        )


def _is_temporary(path: Path) -> bool:
    def is_under(variable: str) -> bool:
        return bool(folder := os.environ.get(variable)) and path.is_relative_to(str(folder))

    if not path.is_absolute():
        return False
    if is_under("XDG_RUNTIME_DIR") or _SESSION_PATH.search(str(path)):
        return True
    return not is_under("HOME") and (is_under("TMPDIR") or bool(_TEMPORARY_PATH.match(str(path))))
