"""A subprocess that calls the API with a stored login.

Usage: `python -m tests.blueprints.oauth.login_process URL AGENT FOLDER HOW`. For each timestamp on
stdin, the process sets its clocks, calls the API and prints the result. HOW is `share` (reuse
another process's token), `fresh` (refresh on every call) or `killed` (die after the server
responds, before storing the new token).
"""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path
from typing import Any
from unittest.mock import patch

from restante_agent import Client, RestanteError
from restante_agent._internal.http import Request, Response
from restante_agent.auth.login import LoginCredentials
from restante_agent.auth.store import SavedLogin
from restante_agent.resources.base import Call
from tests.support.clock import FakeClock


def status(answer: Response) -> int:
    return answer.status


READ_INBOX = Call(Request(method="GET", path="/api/v1/agents/me/inbox"), status)


class KilledBeforeStore(SavedLogin):
    """A login that kills the process on its second write, which stores the new token."""

    writes = 0

    def write(self, tokens: Any) -> None:
        self.writes += 1
        if self.writes == 2:
            os.kill(os.getpid(), signal.SIGKILL)
        super().write(tokens)


def main(url: str, agent_id: str, folder: str, how: str) -> None:
    clock = FakeClock(0.0)
    kind = KilledBeforeStore if how == "killed" else SavedLogin
    login = kind(url, agent_id, base=Path(folder))
    with Client(url, _login=login, _monotonic=clock, _wall=clock) as client:
        _print_line("ready")
        for line in sys.stdin:
            clock.now = float(line)
            try:
                if how == "fresh":
                    with patch.object(LoginCredentials, "reuse_token", return_value=None):
                        client._run(client.session.fetch_token(None))
                answer = str(client.perform(READ_INBOX))
            except RestanteError as error:
                answer = f"{type(error).__name__}: {error}"
            _print_line(answer)


def _print_line(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    main(*sys.argv[1:])
