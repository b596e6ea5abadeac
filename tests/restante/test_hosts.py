"""Every part of the server agrees on which hosts mean this machine."""

from __future__ import annotations

import pytest

from restante.egress.url import parse_url
from restante.hosts import is_loopback
from restante.storage.url import parse_database_url

pytestmark = pytest.mark.quick

LOCAL = ("localhost", "LOCALHOST", "app.localhost", "127.0.0.1", "127.9.9.9", "[::1]")
REMOTE = ("localhost.example.com", "notlocalhost", "127.0.0.1.example.com", "10.0.0.1", "[::2]")


@pytest.mark.parametrize("host", LOCAL + REMOTE)
def test_host_is_loopback_everywhere_or_nowhere(host):
    answers = {
        is_loopback(host.strip("[]")),
        parse_url(f"http://{host}/").is_loopback,
        parse_database_url(f"mysql://user@{host}/restante").is_local,
    }
    assert answers == {host in LOCAL}
