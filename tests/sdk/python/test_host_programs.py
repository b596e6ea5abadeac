"""The SDK inside other people's processes, with a saved login for a real server."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from tests.sdk.python import host_programs
from tests.sdk.python.logins import get_state_dir, log_in_home
from tests.sdk.python.real_server import SdkServer
from tests.support.processes import Process

pytestmark = pytest.mark.slow
ACTIONS = ("read", "claim", "publish", "memory")


@pytest.mark.parametrize("name", [program.__name__ for program in host_programs.PROGRAMS])
def test_program_succeeds_silently(real_server: SdkServer, tmp_path: Path, name: str) -> None:
    agent = real_server.named_agent(name, *ACTIONS)
    log_in_home(real_server, tmp_path, agent.client_id, *ACTIONS)
    program = Process(
        [
            sys.executable,
            "-P",
            "-Wignore::DeprecationWarning",
            "-Walways::ResourceWarning",
            host_programs.__file__,
            name,
        ],
        log=tmp_path / "log",
        env=agent.environment(get_state_dir(tmp_path)) | {"RESTANTE_CLIENT_SECRET": ""},
    )
    try:
        assert (program.popen.wait(120), program.tail()) == (0, ""), program.tail()
    finally:
        program.kill_group()
