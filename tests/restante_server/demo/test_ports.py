"""Tests for the loopback ports that a local demo allows."""

from __future__ import annotations

import socket
from pathlib import Path
from typing import Any

import pytest

from restante_server.config import load_settings
from restante_server.demo.ports import is_local_only, load_running_policy, open_demo_ports

pytestmark = pytest.mark.quick


@pytest.mark.parametrize(
    ("overrides", "host", "expected"),
    [
        ({}, "127.0.0.1", True),
        ({"public_url": "http://localhost:9000"}, "::1", True),
        ({}, "0.0.0.0", False),
        ({"public_url": "https://restante.example.com"}, "127.0.0.1", False),
        ({"trusted_proxies": 1}, "127.0.0.1", False),
    ],
)
def test_demo_that_other_machines_can_reach_is_not_local(
    tmp_path: Path, overrides: dict[str, Any], host: str, *, expected: bool
) -> None:
    assert is_local_only(load_settings(instance=tmp_path, **overrides), host) is expected


def test_other_commands_see_the_ports_only_while_the_demo_runs(tmp_path: Path) -> None:
    settings = load_settings(instance=tmp_path)
    assert load_running_policy(settings).demo_port is None
    with open_demo_ports(settings, 9000) as ports:
        assert ports.user_port == 9001
        assert load_running_policy(settings) == ports.allow_in(settings.egress_policy)
        assert load_settings(instance=tmp_path).egress_policy.demo_port is None
    assert load_running_policy(settings) == settings.egress_policy


def test_sample_port_is_kept_unless_another_program_has_it(tmp_path: Path) -> None:
    settings = load_settings(instance=tmp_path)
    with open_demo_ports(settings, 9000) as ports:
        first = ports.sample_port
        with pytest.raises(OSError, match="in use"):
            socket.create_server(("127.0.0.1", first))
    with open_demo_ports(settings, 9100) as ports:
        assert ports.sample_port == first
    with socket.create_server(("127.0.0.1", first)), open_demo_ports(settings, 9000) as ports:
        assert ports.sample_port != first


@pytest.mark.parametrize("offset", [0, 1], ids=["server", "user"])
def test_sample_port_gives_way_to_the_other_ports(tmp_path: Path, offset: int) -> None:
    settings = load_settings(instance=tmp_path)
    with open_demo_ports(settings, 9000) as ports:
        first = ports.sample_port
    with open_demo_ports(settings, first - offset) as ports:
        assert ports.sample_port != first
