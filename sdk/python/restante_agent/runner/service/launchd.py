"""A listener as a launchd agent on macOS. See launchd.plist(5) and launchctl(1)."""

from __future__ import annotations

import os
import plistlib
import re
import sys
from pathlib import Path

from restante_agent._internal import clock
from restante_agent.errors import ConfigurationError
from restante_agent.runner.service.manager import (
    LOG_LINES,
    RESTART_SECONDS,
    ServiceState,
    UserService,
    query_program,
    run_program,
)
from restante_agent.runner.service.plan import STOP_MARGIN_SECONDS, Listener


class LaunchdService(UserService):
    """An agent in the user's desktop session, where the keychain is available."""

    comment_format = "<!-- {} -->"

    def __init__(self, name: str) -> None:
        self._label, library = f"restante-agent.{name}", Path.home() / "Library"
        self._domain = "gui"
        if sys.platform != "win32":
            self._domain += f"/{os.getuid()}"
        self._target = f"{self._domain}/{self._label}"
        self._log = library / "Logs/restante-agent" / f"{name}.log"
        super().__init__(name, library / "LaunchAgents" / f"{self._label}.plist")

    def encode(self, listener: Listener) -> bytes:
        return plistlib.dumps(
            {
                "Label": self._label,
                "ProgramArguments": listener.argv,
                "WorkingDirectory": listener.folder,
                "EnvironmentVariables": listener.variables,
                "RunAtLoad": True,
                "KeepAlive": True,
                "ThrottleInterval": RESTART_SECONDS,
                "ExitTimeOut": listener.stop_seconds,
                "StandardOutPath": str(self._log),
                "StandardErrorPath": str(self._log),
            }
        )

    def decode(self, content: bytes) -> Listener:
        job = plistlib.loads(content)
        return Listener(
            argv=job["ProgramArguments"],
            folder=job["WorkingDirectory"],
            variables=job["EnvironmentVariables"],
            stop_seconds=job["ExitTimeOut"],
        )

    def check_manager(self) -> None:
        try:
            run_program("launchctl", "print", self._domain)
        except ConfigurationError as error:
            raise ConfigurationError(
                f"launchd has no desktop session for this user: {error} Log in on the Mac's"
                " desktop, and run the command without sudo."
            ) from error
        if not self.path.exists() and self._show():
            raise ConfigurationError(
                f"launchd already has a job named {self._label}. Choose another --name, or run"
                f" `launchctl bootout {self._target}`."
            )

    def start(self) -> None:
        self._log.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        run_program("launchctl", "enable", self._target)
        run_program("launchctl", "bootstrap", self._domain, str(self.path))

    def stop(self) -> None:
        # `bootout` can return, even with an error, while the listener is still draining.
        query_program("launchctl", "bootout", self._target)
        listener = self.read_listener()
        for _ in range(STOP_MARGIN_SECONDS + (listener.stop_seconds if listener else 0)):
            if not self._show():
                return
            clock.sleep(1)
        raise ConfigurationError(
            f"The service did not stop. Run `launchctl bootout {self._target}`."
        )

    def read_state(self) -> ServiceState:
        shown = self._show()
        description = shown.get("state", "not loaded")
        if "pid" in shown:
            return ServiceState(description, int(shown["pid"]))
        if code := shown.get("last exit code"):
            description += f", last exit code {code}"
        return ServiceState(description, None)

    def build_log_command(self) -> list[str]:
        return ["tail", "-n", str(LOG_LINES), str(self._log)]

    def describe_lifetime(self) -> str:
        return "The service runs while you are logged in on the Mac's desktop."

    def _show(self) -> dict[str, str]:
        """Return the job's top-level properties, or nothing if it is not loaded."""
        output = query_program("launchctl", "print", self._target) or ""
        return dict(re.findall(r"^\t(\w[\w ]*) = (.*)", output, re.MULTILINE))
