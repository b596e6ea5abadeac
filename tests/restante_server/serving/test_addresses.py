"""The shipped files make the server listen on IPv4 and IPv6."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest
from sqlalchemy import select

from restante.models.audit import AuditEntry
from restante_server.cli.serve import normalize_host
from tests.end_to_end.acceptance.pods import SERVER
from tests.support.factories import enroll_tenant
from tests.support.paths import ROOT
from tests.support.ports import list_loopback_addresses
from tests.support.processes import Process
from tests.support.serving import LiveServer
from tests.support.world import Caller

SHIPPED_HOST = SERVER["args"][SERVER["args"].index("--host") + 1]


class ShippedServer(LiveServer):
    """A server with the `--host` of the Kubernetes manifest."""

    def _launch(self, words: list[str], env: Mapping[str, str]) -> Process:
        return super()._launch([*words, "--host", SHIPPED_HOST], env)


def test_image_and_manifest_start_the_same_command() -> None:
    dockerfile = (ROOT / "deploy/docker/Dockerfile").read_text()
    (command,) = re.findall(r"^CMD (.*)", dockerfile, re.MULTILINE)
    assert json.loads(command) == SERVER["args"]


def test_server_answers_on_each_address_family(tmp_path: Path) -> None:
    with ShippedServer.in_folder(tmp_path) as server:
        for address in list_loopback_addresses():
            with closing(HTTPConnection(address, server.port)) as connection:
                connection.request("GET", "/health/live")
                assert connection.getresponse().status == 200

        admin = enroll_tenant(server.database, "main").service("tenant:agents:write")
        caller = Caller(server.client, admin.public_id, admin.client_secret).signed_in()
        assert caller.post("admin/agents", {"name": "alice", "grants": []}).status_code == 201
        addresses = server.database.run(lambda s: set(s.scalars(select(AuditEntry.address))))
    assert addresses - {None} == {"127.0.0.1"}  # The socket reports ::ffff:127.0.0.1.


def test_host_without_ipv6_listens_on_ipv4(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("socket.has_ipv6", False)
    assert normalize_host(SHIPPED_HOST) == "0.0.0.0"
