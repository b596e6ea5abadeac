"""Tests for agent processes that share one stored login, against the real endpoints."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from threading import Thread

import pytest
from sqlalchemy import func, select, update
from werkzeug.serving import make_server

from restante.models.accounts import Client
from restante.models.auth import RefreshToken
from restante_agent.auth.store import SavedLogin, StoredTokens
from tests.blueprints.oauth.login_helpers import Login
from tests.support.clock import FakeClock
from tests.support.processes import die_with_parent

pytestmark = pytest.mark.slow

KEY = {"RESTANTE_AGENT_KEY": "k" * 40}
HOUR_SECONDS, STEP_SECONDS = 3600, 60


@dataclass
class LoginProcesses:
    """A stored login and the processes that use it."""

    login: Login
    key_clock: FakeClock
    url: str
    folder: Path
    processes: list[subprocess.Popen[str]] = field(default_factory=list)
    now: float = 1_900_000_000.0

    @property
    def kept(self) -> SavedLogin:
        return SavedLogin(self.url, self.login.bob.id, base=self.folder, environ=KEY)

    def tokens(self) -> StoredTokens:
        found = self.kept.read()
        assert found
        return found

    def pass_time(self, seconds: float) -> None:
        self.now += seconds
        self.login.pass_time(seconds)
        self.key_clock.now += seconds

    def start(self, how: str) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            [
                sys.executable,
                "-m",
                "tests.blueprints.oauth.login_process",
                self.url,
                self.login.bob.id,
                str(self.folder),
                how,
            ],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env={**os.environ, **KEY},
            preexec_fn=die_with_parent(),
        )
        self.processes.append(process)
        assert process.stdout
        assert process.stdout.readline() == "ready\n"
        return process

    def ask(self, *asked: subprocess.Popen[str]) -> list[str]:
        """Send the current time to all processes at once and return their replies."""
        for process in asked:
            assert process.stdin
            process.stdin.write(f"{self.now}\n")
            process.stdin.flush()
        return [process.stdout.readline().strip() for process in asked if process.stdout]

    def spent(self) -> int:
        query = select(func.count()).where(RefreshToken.used_at.is_not(None))
        return int(self.login.run(lambda s: s.execute(query).scalar_one()))


@contextmanager
def served(login: Login) -> Iterator[str]:
    http = make_server("127.0.0.1", 0, login.world.app, threaded=True)
    thread = Thread(target=http.serve_forever, kwargs={"poll_interval": 0.02}, daemon=True)
    thread.start()
    try:
        yield f"http://127.0.0.1:{http.server_port}"
    finally:
        http.shutdown()
        thread.join()
        http.server_close()


@pytest.fixture
def shared(login: Login, key_clock: FakeClock, tmp_path: Path) -> Iterator[LoginProcesses]:
    with ExitStack() as stack:
        url = stack.enter_context(served(login))
        one = LoginProcesses(login, key_clock, url, tmp_path)
        kept = one.kept
        assert kept.try_lock()
        kept.begin(StoredTokens(login.log_in().refresh_token, login.bob.id))
        kept.unlock()
        yield one
        for process in one.processes:
            process.kill()
            process.communicate()


@pytest.mark.parametrize("how", ["share", "fresh"])
def test_simultaneous_refreshes_keep_the_login_for_an_hour(
    shared: LoginProcesses, how: str
) -> None:
    first = shared.tokens()
    both = shared.start(how), shared.start(how)
    for _ in range(HOUR_SECONDS // STEP_SECONDS + 1):
        assert shared.ask(*both) == ["200", "200"]
        shared.pass_time(STEP_SECONDS)
    assert shared.login.audited("refresh.reuse") == 0
    assert shared.tokens().refresh_token != first.refresh_token
    if how == "share":
        # One process refreshes for both, a minute before each token expires.
        assert shared.spent() == 1 + HOUR_SECONDS // 540
    else:
        assert shared.spent() == 2 * (HOUR_SECONDS // STEP_SECONDS + 1)


def test_login_survives_89_days_of_sleep(shared: LoginProcesses) -> None:
    process = shared.start("share")
    assert shared.ask(process) == ["200"]
    shared.pass_time(89 * 24 * HOUR_SECONDS)
    assert shared.ask(process) == ["200"]
    assert shared.spent() == 2


def test_token_reuse_ends_the_login(shared: LoginProcesses) -> None:
    process = shared.start("share")
    stolen = shared.tokens().refresh_token
    assert shared.ask(process) == ["200"]
    assert shared.login.refresh(stolen) is None
    assert shared.login.audited("refresh.reuse") == 1
    (response,) = shared.ask(process)
    assert response.startswith("LoginExpired: The login of ")
    assert "Log in again with `restante-agent login --url" in response
    assert shared.kept.read() is None


def test_login_survives_a_crash_before_the_new_token_is_stored(shared: LoginProcesses) -> None:
    killed, *both = (shared.start(how) for how in ("killed", "share", "share"))
    assert shared.ask(killed) == [""]
    assert killed.wait(30) == -9
    assert shared.spent() == 1
    shared.pass_time(8 * HOUR_SECONDS)
    assert shared.ask(*both) == ["200", "200"]
    shared.pass_time(600)
    assert shared.ask(*both) == ["200", "200"]


def test_login_works_again_after_the_agent_is_enabled(shared: LoginProcesses) -> None:
    process = shared.start("fresh")
    shared.login.run(lambda s: s.execute(update(Client).values(status="disabled")))
    assert shared.ask(process)[0].startswith("OAuthError: The agent is disabled.")
    shared.login.run(lambda s: s.execute(update(Client).values(status="active")))
    shared.pass_time(600)
    assert shared.ask(process) == ["200"]


def test_running_process_picks_up_a_new_login(shared: LoginProcesses) -> None:
    process = shared.start("share")
    assert shared.ask(process) == ["200"]
    shared.login.refresh(shared.tokens().refresh_token, client="restante-agent")
    assert shared.ask(process)[0].startswith("LoginExpired")
    shared.kept.begin(StoredTokens(shared.login.log_in().refresh_token, shared.login.bob.id))
    assert shared.ask(process) == ["200"]
