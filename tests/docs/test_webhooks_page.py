"""Follow docs/how-to/deliver-events-to-a-webhook.md, which needs a server with extra settings."""

from __future__ import annotations

import shlex
import subprocess
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from testkit.ports import free_port
from testkit.unavailable import run, skip_if_unavailable
from tests.docs.checkout import follow, serve_demo
from tests.docs.pages import ROOT, Block, blocks

PAGE = ROOT / "docs/how-to/deliver-events-to-a-webhook.md"
THIS_TEST = "tests/docs/test_webhooks_page.py"


def load_steps(port: int) -> list[Block]:
    """Return the walkthrough's blocks, without their exemption and with the endpoint on `port`."""
    return [
        replace(
            block,
            text=block.text.replace("8443", str(port)),
            options={name: value for name, value in block.options.items() if name != "tested-by"},
        )
        for block in blocks(PAGE)
        if block.options.get("tested-by", THIS_TEST) == THIS_TEST
    ]


@pytest.mark.timeout(400)
def test_documented_endpoint_receives_a_published_event(tmp_path: Path) -> None:
    skip_if_unavailable(partial(run, ["jq", "--version"], failing="The page needs jq"))
    port = free_port()
    create_secrets, start_server, save_endpoint, start_endpoint, *steps, received = load_steps(port)

    subprocess.run(["bash", "-ec", create_secrets.text], cwd=tmp_path, check=True, timeout=60)
    assert (tmp_path / "instance/webhook").stat().st_mode & 0o077 == 0

    assert start_server.text.endswith(" make serve")
    assignments = shlex.split(start_server.text.replace("$PWD", str(tmp_path)))[:-2]
    settings = dict(assignment.split("=", 1) for assignment in assignments)
    wait_for_endpoint = Block(
        "", "sh", f"until curl -sk https://localhost:{port}; do sleep 0.2; done"
    )
    with serve_demo(tmp_path, settings) as checkout:
        # `follow` expects a background command's output directly after the command.
        follow(checkout, [save_endpoint, start_endpoint, received, wait_for_endpoint, *steps])
