"""The commands `service install`, `service status` and `service remove`."""

from __future__ import annotations

import os
import re
import shlex
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NoReturn

import click
from click.core import ParameterSource

from restante_agent._internal import clock
from restante_agent._internal.logs import print_text
from restante_agent.cli.env_file import get_env_files
from restante_agent.cli.listen import listen
from restante_agent.cli.options import json_option
from restante_agent.cli.output import exit_with_error, print_fields, print_json
from restante_agent.cli.usage import SuggestingGroup
from restante_agent.errors import ConfigurationError
from restante_agent.protocol.network import HEADERS_VARIABLE
from restante_agent.runner.service.launchd import LaunchdService
from restante_agent.runner.service.manager import UserService
from restante_agent.runner.service.plan import CheckFailure, ServicePlan, plan_service
from restante_agent.runner.service.systemd import SystemdService

DEFAULT_NAME = "default"
MANAGERS: dict[str, Callable[[str], UserService]] = {
    "linux": SystemdService,
    "darwin": LaunchdService,
}
_FOREGROUND_OPTIONS = ("--until-empty", "--give-up", "--json", "--check")
_QUOTE_VALUES = r''' | sed "s/'/'\\\\''/g; s/=/='/; s/\$/'/"'''
_NAME = r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}"
_EXIT_DENIED, _EXIT_UNAVAILABLE = 5, 6
_MIN_WATCH_SECONDS, _MAX_WATCH_SECONDS = 3.0, 20.0


def _check_name(_context: click.Context, _option: click.Parameter, name: str | None) -> str | None:
    if name is not None and not re.fullmatch(_NAME, name):
        raise click.BadParameter(
            f"{name!r} is not a valid name. Use up to 64 letters, digits, dots, hyphens and"
            " underscores, starting with a letter or a digit."
        )
    return name


@click.group(cls=SuggestingGroup)
def service() -> None:
    """Run a listener as a background service.

    The service belongs to the current user. It runs under systemd on Linux, and launchd on macOS.
    """


@service.command(context_settings={"allow_interspersed_args": False})
@click.option(
    "--name",
    default=DEFAULT_NAME,
    show_default=True,
    callback=_check_name,
    help="Name of the service. Each listener needs its own.",
)
@click.option("--print", "print_only", is_flag=True, help="Print the file, and install nothing.")
@click.argument("words", nargs=-1, type=click.UNPROCESSED, metavar="-- listen ARGS")
def install(name: str, words: tuple[str, ...], *, print_only: bool) -> None:
    """Install and start a service, or update and restart it.

    Example: restante-agent service install -- listen --exec ./handle.sh

    The service runs in the current folder, with the current PATH. Its file holds no secret, so use
    `restante-agent login`, or keep secrets in a private file for `listen --env-file`.
    """
    with _report_errors():
        target = _open_service(name)
        plan = parse_plan(words)
        content = target.render(plan.listener)
        if print_only:
            _check_for_printing(name, plan)
            click.echo(content, nl=False)
        else:
            _install(target, plan)


def _check_for_printing(name: str, plan: ServicePlan) -> None:
    """Exit if the arguments are wrong. Problems with credentials or the server are only warnings."""
    can_connect = plan.has_credentials and not plan.missing
    if failure := plan.listener.check("access" if can_connect else "options"):
        if failure.exit_code not in (_EXIT_DENIED, _EXIT_UNAVAILABLE):
            _exit_with_failure(failure)
        _warn([failure.message])
    _warn(_list_warnings(name, plan))


def _install(target: UserService, plan: ServicePlan) -> None:
    previous = target.read_listener()
    target.check_manager()
    if plan.missing:
        raise ConfigurationError(_describe_missing(target.name, plan.missing))
    started_at = clock.elapsed_seconds()
    if failure := plan.listener.check("access"):
        if failure.exit_code != _EXIT_UNAVAILABLE:
            _exit_with_failure(failure)
        _warn([f"The service will wait until it can connect. {failure.message}"])
    # The check has shown how long this machine takes to reach a start-up error.
    seconds = _MIN_WATCH_SECONDS + 2 * (clock.elapsed_seconds() - started_at)
    _warn(_list_warnings(target.name, plan))
    if previous:
        print_text(f"Replacing `{shlex.join(previous.argv)}`. Its commands get time to finish.")
    target.install(plan.listener, watch_seconds=min(seconds, _MAX_WATCH_SECONDS))
    print_text(f"{'Updated' if previous else 'Installed'} {target.path}. The service is running.")
    print_text(f"To read its log, run `{shlex.join(target.build_log_command())}`.")
    print_text(target.describe_lifetime())


def _list_warnings(name: str, plan: ServicePlan) -> list[str]:
    """Return the plan's warnings, and at most one about the variables that the service lacks."""
    others = ", ".join(plan.other_secrets)
    if plan.missing:
        addition = f" If it needs other secrets ({others}), add them to the file." if others else ""
        return [*plan.warnings, _describe_missing(name, plan.missing) + addition]
    if others:
        warning = (
            f"The service does not get these secrets of your shell: {others}. If it needs one, save"
            " it in a private file, and pass that file to `listen --env-file`."
        )
        return [*plan.warnings, warning]
    return plan.warnings


def _describe_missing(name: str, variables: Sequence[str]) -> str:
    path = f"~/.restante-{name}.env"
    commands = ["umask 077"]
    if others := [variable for variable in variables if variable != HEADERS_VARIABLE]:
        needs_quotes = any(re.search(r"[\s'\"]", os.environ[variable]) for variable in others)
        quote = _QUOTE_VALUES if needs_quotes else ""  # Otherwise ` #` would start a comment.
        commands.append(f"env | grep -E '^({'|'.join(others)})='{quote} >> {path}")
    if HEADERS_VARIABLE in variables:  # grep would keep only its first line.
        commands.append(f"echo \"{HEADERS_VARIABLE}='${HEADERS_VARIABLE}'\" >> {path}")
    return (
        f"The listener uses variables that only this shell has: {', '.join(variables)}. The"
        " service's file holds no secret, so save them in a private file with"
        f" `({'; '.join(commands)})`, and add"
        f" `--env-file {path}` after `listen`. To do without a variable, for example to use a"
        " saved login, unset it."
    )


@service.command()
@click.option("--name", callback=_check_name, help="Name of the service. Default: all services.")
@json_option
def status(name: str | None, *, as_json: bool) -> None:
    """Show whether services run and can reach their inboxes.

    The exit code is 0 if all of them do, 1 if one is stopped or has a problem, and 2 if the service
    is not installed.
    """
    with _report_errors(as_json=as_json):
        reports = [_build_report(target) for target in _find_installed(name)]
    if as_json:
        print_json({"services": reports})
    else:
        for index, report in enumerate(reports):
            if index:
                print_text("")
            print_fields({key: value for key, value in report.items() if key != "running"})
    if any(report["problem"] for report in reports):
        sys.exit(1)


def _build_report(target: UserService) -> dict[str, Any]:
    target.check_manager()
    state, listener = target.read_state(), None
    with suppress(ConfigurationError):  # The command in someone else's file is not run.
        listener = target.read_listener()
    problem = (
        None if state.pid else "The service is not running. Read its log, or install it again."
    )
    if listener and (failure := listener.check("access")):
        problem = failure.message or f"The listener exits with code {failure.exit_code}."
    return {
        "name": target.name,
        "running": state.pid is not None,
        "state": state.description,
        "pid": state.pid,
        "problem": problem,
        "command": shlex.join(listener.argv) if listener else None,
        "folder": listener.folder if listener else None,
        "file": str(target.path),
        "log": shlex.join(target.build_log_command()),
    }


@service.command()
@click.option("--name", callback=_check_name, help="Name of the service. Default: the only one.")
def remove(name: str | None) -> None:
    """Stop a service and delete its file.

    Running commands get time to finish. The login and the log are kept.
    """
    with _report_errors():
        target, *others = _find_installed(name)
        if others:
            names = ", ".join(installed.name for installed in (target, *others))
            raise ConfigurationError(
                f"There are several services ({names}). Choose one with --name."
            )
        target.read_listener()  # This refuses someone else's file.
        target.check_manager()
        target.stop()
        target.delete_file()
    print_text(f"Stopped the service and deleted {target.path}.")


def _open_service(name: str) -> UserService:
    if sys.platform not in MANAGERS:
        raise ConfigurationError(
            "Services need Linux with systemd, or macOS. On Windows, start `restante-agent listen`"
            " with Task Scheduler, or use WSL with systemd."
        )
    return MANAGERS[sys.platform](name)


def _find_installed(name: str | None) -> list[UserService]:
    """Return the named service, or all services. Raise ConfigurationError if there is none."""
    pattern = _open_service("*").path
    prefix, suffix = pattern.name.split("*")
    paths = sorted(pattern.parent.glob(pattern.name))
    names = [path.name.removeprefix(prefix).removesuffix(suffix) for path in paths]
    if not names:
        raise ConfigurationError(
            "No service is installed. To install one, run `restante-agent service install --"
            " listen ARGS`."
        )
    if name and name not in names:
        raise ConfigurationError(
            f"The service {name!r} is not installed. The services are: {', '.join(names)}."
        )
    return [_open_service(found) for found in names if name in (None, found)]


def _warn(warnings: Sequence[str]) -> None:
    for warning in warnings:
        print_text(f"Warning: {warning}", stderr=True)


def _exit_with_failure(failure: CheckFailure) -> NoReturn:
    print_text(f"restante-agent: The service would not start. {failure.message}", stderr=True)
    sys.exit(failure.exit_code)


@contextmanager
def _report_errors(*, as_json: bool = False) -> Iterator[None]:
    try:
        yield
    except ConfigurationError as error:
        exit_with_error(error, as_json=as_json)
    except OSError as error:
        text = (
            f"A file or folder cannot be used ({error}). Check its permissions and the disk space."
        )
        exit_with_error(ConfigurationError(text), as_json=as_json)


def parse_plan(words: Sequence[str]) -> ServicePlan:
    """Return the service for `[restante-agent] listen ARGS`, or raise a usage error."""
    if words and Path(words[0]).name == "restante-agent":
        words = words[1:]
    if not words or words[0] != "listen":
        raise click.UsageError(
            "A service runs a `listen` command, as in `restante-agent service install -- listen"
            " --exec ./handle.sh`."
        )
    context = listen.make_context("restante-agent listen", list(words[1:]))
    for parameter in listen.params:
        source = context.get_parameter_source(parameter.name or "")
        if parameter.opts[0] in _FOREGROUND_OPTIONS and source is ParameterSource.COMMANDLINE:
            raise click.UsageError(
                f"{parameter.opts[0]} is for a listener that exits, but a service keeps running."
                " Remove the option."
            )
    loaded = {name for names in get_env_files(context).values() for name in names}
    return plan_service(words[1:], context.params, loaded)
