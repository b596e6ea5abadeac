"""A listener as a systemd user unit. See systemd.service(5) and systemd.syntax(7)."""

from __future__ import annotations

import getpass
import json
import os
import re
from contextlib import suppress
from pathlib import Path

from restante_agent.errors import ConfigurationError
from restante_agent.runner.service.manager import (
    LOG_LINES,
    RESTART_SECONDS,
    ServiceState,
    UserService,
    query_program,
    run_program,
)
from restante_agent.runner.service.plan import Listener

_UNIT = """\
[Unit]
Description=Restante listener ({name})
# Never stop restarting. The listener itself waits for the network.
StartLimitIntervalSec=0

[Service]
Type=exec
ExecStart={command}
WorkingDirectory={folder}
{variables}
Restart=always
RestartSec={restart_seconds}
# Only the listener gets SIGTERM, so that running commands can finish.
KillMode=mixed
TimeoutStopSec={stop_seconds}
# A command that runs out of memory fails only its own event.
OOMPolicy=continue
SyslogIdentifier=restante-agent-{name}

[Install]
WantedBy=default.target
"""
_ENV = "/usr/bin/env"
_WORD = re.compile(r'"(?:\\.|[^"\\])*"|[^ ]+')


class SystemdService(UserService):
    """A service of the user's systemd instance."""

    comment_format = "# {}"

    def __init__(self, name: str) -> None:
        self._unit = f"restante-agent-{name}.service"
        config = Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config").absolute()
        super().__init__(name, config / "systemd/user" / self._unit)

    def encode(self, listener: Listener) -> bytes:
        argv, folder = listener.argv, listener.folder
        if re.search(r"""["'\\$\x00-\x1f]""", argv[0]):  # systemd cannot run such a path itself.
            argv = [_ENV, *argv]
        if re.search(r"[\x00-\x1f]", folder):  # This setting has no quotes or escapes.
            raise ValueError(folder)
        return _UNIT.format(
            name=self.name,
            command=" ".join(_quote(word.replace("$", "$$")) for word in argv),
            folder=folder.replace("%", "%%") + ("/" if folder.endswith((" ", "\\")) else ""),
            variables="\n".join(
                "Environment=" + _quote(f"{name}={value}")
                for name, value in listener.variables.items()
            ),
            restart_seconds=RESTART_SECONDS,
            stop_seconds=listener.stop_seconds,
        ).encode()

    def decode(self, content: bytes) -> Listener:
        lines = re.findall(r"^(\w+)=(.*)", content.decode().replace("%%", "%"), re.MULTILINE)
        settings = dict(lines)
        argv = [_unquote(word).replace("$$", "$") for word in _WORD.findall(settings["ExecStart"])]
        return Listener(
            argv=argv[1:] if argv[0] == _ENV else argv,
            folder=str(Path(settings["WorkingDirectory"])),
            variables=dict(
                _unquote(text).split("=", 1) for key, text in lines if key == "Environment"
            ),
            stop_seconds=int(settings["TimeoutStopSec"]),
        )

    def check_manager(self) -> None:
        try:
            loaded = self._show("FragmentPath").get("FragmentPath")
        except ConfigurationError as error:
            raise ConfigurationError(
                f"No systemd user manager is available: {error} Log in directly instead of with su"
                " or sudo, or run `loginctl enable-linger` and set XDG_RUNTIME_DIR to"
                " /run/user/$(id -u). Without systemd, as in a container, run `restante-agent"
                " listen` under your own supervisor."
            ) from error
        if loaded and Path(loaded).resolve() != self.path.resolve():
            raise ConfigurationError(f"{loaded} already defines this unit. Choose another --name.")

    def start(self) -> None:
        _run_systemctl("enable", str(self.path))  # The manager may have another XDG_CONFIG_HOME.
        _run_systemctl("daemon-reload")
        _run_systemctl("restart", self._unit)

    def stop(self) -> None:
        if self._show("ActiveState").get("ActiveState") != "inactive":
            _run_systemctl("stop", self._unit)
        _run_systemctl("disable", self._unit)

    def delete_file(self) -> None:
        super().delete_file()
        _run_systemctl("daemon-reload")
        query_program("systemctl", "--user", "reset-failed", self._unit)

    def read_state(self) -> ServiceState:
        shown = self._show("ActiveState,SubState,MainPID,ExecMainStatus")
        description = f"{shown.get('ActiveState')} ({shown.get('SubState')})"
        if shown.get("ActiveState") == "active":
            return ServiceState(description, int(shown.get("MainPID", 0)) or None)
        if (code := shown.get("ExecMainStatus", "0")) != "0":
            description += f", last exit status {code}"
        return ServiceState(description, None)

    def build_log_command(self) -> list[str]:
        return ["journalctl", "--user-unit", self._unit, "-n", str(LOG_LINES)]

    def describe_lifetime(self) -> str:
        with suppress(KeyError, OSError):  # The user ID has no name.
            shown = query_program("loginctl", "show-user", getpass.getuser(), "--property=Linger")
            if "Linger=yes" in (shown or ""):
                return "The service starts at boot, and keeps running after you log out."
        return (
            "The service runs only while you are logged in. To start it at boot and keep it"
            " running, run `loginctl enable-linger`."
        )

    def _show(self, properties: str) -> dict[str, str]:
        output = _run_systemctl("show", self._unit, f"--property={properties}")
        return dict(re.findall(r"^(\w+)=(.*)", output, re.MULTILINE))


def _run_systemctl(*arguments: str) -> str:
    return run_program("systemctl", "--user", *arguments)


def _quote(word: str) -> str:
    """Quote a word if necessary. systemd understands every escape that `json.dumps` writes."""
    if re.fullmatch(r"[\w./:=,-]+", word, re.ASCII):
        return word
    return json.dumps(word, ensure_ascii=False).replace("%", "%%")


def _unquote(word: str) -> str:
    return str(json.loads(word)) if word.startswith('"') else word
