"""Test that `restante doctor --url` leads to a working configuration of Apache."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from restante_agent import Client
from restante_server.cli.proxy_check import check_proxy
from tests.support.deployment import Deployment
from tests.support.ports import free_port, is_listening
from tests.support.processes import Process
from tests.support.programs import debian
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.serving import LiveServer
from tests.support.waiting import wait_until

pytestmark = pytest.mark.version_matrix(reason="repeats the check of paths for Apache")

MODULES = ("mpm_event", "authz_core", "proxy", "proxy_http")
ALLOW_SLASHES, KEEP_PATH = "AllowEncodedSlashes NoDecode", "nocanon"


@pytest.fixture
def served(tmp_path: Path) -> Iterator[LiveServer]:
    settings = {"RESTANTE_PUBLIC_URL": f"http://127.0.0.1:{free_port()}"}
    with LiveServer.in_folder(tmp_path, settings=settings) as server:
        yield server


@contextmanager
def run_apache(served: LiveServer, folder: Path, directive: str, option: str) -> Iterator[str]:
    """Run Apache at the server's public URL, with a directive and an option of `ProxyPass`."""
    root, url = skip_if_unavailable(debian.apache), served.settings["RESTANTE_PUBLIC_URL"]
    port = int(url.rpartition(":")[2])
    lines = [
        *(
            f"LoadModule {name}_module {root}/usr/lib/apache2/modules/mod_{name}.so"
            for name in MODULES
        ),
        "ServerName localhost",
        f"Listen 127.0.0.1:{port}",
        "PidFile apache.pid",
        "ErrorLog apache.log",
        "User nobody",
        "Group nogroup",
        "ProxyPreserveHost On",
        f"ProxyPass / {served.url}/ {option}",
        directive,
    ]
    (folder / "apache.conf").write_text("\n".join(lines))
    command = [*debian.command(root, "apache2"), "-X", "-d", str(folder), "-f", "apache.conf"]
    process = Process(command, log=folder / "apache.log")
    try:
        wait_until(lambda: is_listening(port) or not process.is_running(), "Apache")
        assert process.is_running(), process.tail()
        yield url
    finally:
        process.kill_group()


def list_warnings(url: str) -> dict[str, str]:
    return {one.subject: one.message for one in check_proxy(url, {}) if one.level != "note"}


@pytest.mark.parametrize(("directive", "option"), [("", KEEP_PATH), (ALLOW_SLASHES, ""), ("", "")])
def test_warning_about_paths_names_both_directives(
    served: LiveServer, tmp_path: Path, directive: str, option: str
) -> None:
    with run_apache(served, tmp_path, directive, option) as url:
        warnings = list_warnings(url)
    assert list(warnings) == ["paths"]
    assert ALLOW_SLASHES in warnings["paths"]
    assert KEEP_PATH in warnings["paths"]


def test_signed_memory_key_with_a_slash_works_with_both_directives(
    served: LiveServer, tmp_path: Path
) -> None:
    agent = Deployment(served).add_agent(grants=("agent:p:read", "agent:p:memory"))
    with (
        run_apache(served, tmp_path, ALLOW_SLASHES, KEEP_PATH) as url,
        Client(url, agent.id, agent.secret, sign=True, state_dir=tmp_path) as client,
    ):
        assert list_warnings(url) == {}
        client.memory.put("repos/shop", 1)
        assert client.memory.get("repos/shop").value == 1
