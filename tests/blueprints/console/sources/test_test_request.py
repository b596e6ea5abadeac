"""The request that a source's page offers as a test works, and its event can be found."""

from __future__ import annotations

import subprocess

import pytest

from restante.models.sources import Scheme
from tests.blueprints.console.support.browser import Browser
from tests.blueprints.support.sources import ADMIN_SCOPES, SECRET
from tests.support.world import Caller, World

PRINT_ARGUMENTS = 'curl() { printf "%s\\n" "$@"; }\n'


@pytest.mark.parametrize("scheme", sorted(set(Scheme) - {Scheme.GITHUB, Scheme.SLACK}))
def test_request_is_accepted_and_the_count_links_to_its_event(
    world: World, admin: Browser, alice: Caller, scheme: Scheme
) -> None:
    fields = {"name": "hook", "project": "main", "recipients": [alice.id], "secret": SECRET}
    header = {"signature_header": "X-Proof"} if scheme.is_general else {}
    service = world.service("acme", "sources", ADMIN_SCOPES)
    source = service.call_json("POST", "admin/sources", scheme=scheme, **fields, **header)
    path = f"/sources/{source['source_id']}"
    assert SECRET not in admin.get(path).text
    script = PRINT_ARGUMENTS + admin.page.one("section", id="setup").one("pre").raw
    environment = {"SECRET": SECRET, "PATH": "/usr/bin:/bin"}
    printed = subprocess.check_output(["/bin/sh", "-ec", script], env=environment, text=True)
    _, url, *words = printed.splitlines()
    options = list(zip(words[::2], words[1::2], strict=True))
    headers = dict(value.split(": ", 1) for name, value in options if name == "-H")
    response = world.client.post(url, data=dict(options)["-d"], headers=headers)
    assert response.json["outcome"] == "accepted"
    alice.publish(alice)
    admin.get(path)
    admin.get(admin.page.one("li", id="accepted").one("a").attributes["href"])
    (row,) = admin.page.one("tbody").all("tr")
    assert "hook" in row.text
