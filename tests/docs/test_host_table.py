"""The callback guide's table of hosts shows the lines that the host tests run."""

from __future__ import annotations

import re

import pytest

from tests.support.paths import ROOT

GUIDE = ROOT / "docs/how-to/deliver-events-to-a-webhook.md"
SOURCE_BY_HOST = {
    "Express": "javascript/express_receiver.mjs",
    "Next.js": "javascript/app/hook/route.ts",
    "Functions Framework": "javascript/cloud_function.mjs",
    "Cloudflare Workers": "javascript/cloudflare_worker.mjs",
    "Flask": "test_python_hosts.py",
    "FastAPI": "test_python_hosts.py",
    "Django": "test_python_hosts.py",
}


def read_table() -> dict[str, str]:
    """Return the documented line of each host."""
    table = GUIDE.read_text().partition("| Host | Line |")[2].partition("\n\n")[0]
    return dict(re.findall(r"^\| (.+?) \| `(.+?)` \|", table, re.MULTILINE))


def test_table_lists_exactly_the_tested_hosts() -> None:
    assert read_table().keys() == SOURCE_BY_HOST.keys()


@pytest.mark.parametrize("host", SOURCE_BY_HOST)
def test_documented_line_is_the_tested_line(host: str) -> None:
    source = (ROOT / "tests/end_to_end/hosts" / SOURCE_BY_HOST[host]).read_text()
    assert read_table()[host] in [line.strip(" ;") for line in source.splitlines()]
