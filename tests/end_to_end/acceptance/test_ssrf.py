"""Test SSRF protection with a real server in a network where every address responds.

DNS lookups and connections are real, and a listener records each connection. The tests need Linux
and are skipped if user namespaces are unavailable.
"""

from __future__ import annotations

import json
import subprocess
import sys
from typing import Any

import pytest

from tests.end_to_end.acceptance.ssrf.network import inside
from tests.end_to_end.acceptance.ssrf.program import (
    CERTIFICATES,
    HOSTILE_RESPONSES,
    MANY,
    OWN,
    REBOUND,
    host_of,
)
from tests.restante.egress.canned import PUBLIC
from tests.support.paths import ROOT
from tests.support.programs.unavailable import Unavailable
from tests.support.vectors.ssrf import CASES, LITERALS, verdicts

UNREACHABLE = "challenge-failed unreachable"
pytestmark = pytest.mark.timeout(300)


@pytest.fixture(scope="module")
def results(tmp_path_factory: pytest.TempPathFactory) -> Any:
    """Run the SSRF program and return its results."""
    folder = tmp_path_factory.mktemp("internal")
    program = [sys.executable, "-m", "tests.end_to_end.acceptance.ssrf.program", folder]
    try:
        command = inside(program)
    except Unavailable as error:  # A container may forbid user namespaces, also in CI.
        pytest.skip(str(error))
    done = subprocess.run(
        command,
        cwd=ROOT,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=280,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def connections_to(results: Any, host: str) -> list[dict[str, Any]]:
    """Return the connections made to a hostname."""
    return [one for one in results["dialled"] if one["name"] == host]


def test_ssrf_cases_get_the_expected_verdict(results: Any) -> None:
    wrong = []
    for case in CASES:
        said = results["cases"][case["id"]]
        right = {"reject"} if case in LITERALS else verdicts(case)
        if ("allow" if said == "allow" else "reject") not in right:
            wrong.append((case["id"], case["url"], said, case["reason"]))
    assert not wrong
    slugs = {said.partition(" ")[0] for said in results["cases"].values()}
    assert slugs == {"allow", "callback-refused", "challenge-failed"}


def test_server_connects_only_to_allowed_addresses(results: Any) -> None:
    """Loopback, metadata and private addresses were all listening on many ports."""
    allowed: dict[str, set[str]] = {}
    for case in CASES:
        if case not in LITERALS:
            reach = case.get("may_connect", [PUBLIC] if case["verdict"] == "allow" else [])
            allowed.setdefault(host_of(case), set()).update(reach)
    for kind in (*HOSTILE_RESPONSES, *CERTIFICATES, *REBOUND):
        allowed[f"{kind}.example.net"] = {PUBLIC}
    allowed["crowd.example.net"] = set(MANY)
    for one in results["dialled"]:
        assert one["port"] in (443, 8443), one
        assert one["address"] in allowed.get(one["name"], ()), one
    assert {one["address"] for one in results["dialled"]} - {PUBLIC, *MANY}


def test_hostname_is_resolved_once_per_request(results: Any) -> None:
    assert (results["cases"]["SSRF-151"], results["once"]) == ("allow", 1)


def test_dns_rebinding_after_approval_is_blocked(results: Any) -> None:
    """Each hostname is resolved and checked again before delivery."""
    assert results["rebound"]["dialled"] == []
    assert results["rebound"]["lookups"].keys() == REBOUND.keys()
    assert all(results["rebound"]["lookups"].values())


def test_cnames_and_large_dns_responses_are_checked_by_address(results: Any) -> None:
    assert results["malice"]["internal"] == UNREACHABLE
    assert results["malice"]["crowd"] == "allowed"  # by TCP: so many addresses are too long for UDP


@pytest.mark.parametrize("kind", CERTIFICATES)
def test_invalid_certificate_receives_no_request(results: Any, kind: str) -> None:
    assert results["malice"][kind] == UNREACHABLE
    (one,) = connections_to(results, f"{kind}.example.net")
    assert one["requests"] == 0


@pytest.mark.parametrize(
    ("kind", "said", "cut"),
    [
        ("slow", UNREACHABLE, True),
        ("huge", "challenge-failed body", True),
        ("bomb", "challenge-failed body", False),
    ],
)
def test_slow_and_oversized_responses_fail_the_challenge(
    results: Any,
    kind: str,
    said: str,
    cut: bool,  # noqa: FBT001 - a test parameter
) -> None:
    assert results["malice"][kind] == said
    (one,) = connections_to(results, f"{kind}.example.net")
    assert (one["requests"], one["cut"]) == (1, cut)


def test_redirects_are_not_followed(results: Any) -> None:
    cases = [case for case in CASES if "responses" in case]
    assert len(cases) == 12
    for case in cases:
        (one,) = connections_to(results, host_of(case))
        assert one["requests"] == 1
        said = "allow" if case["verdict"] == "allow" else "challenge-failed status"
        assert results["cases"][case["id"]] == said


def test_callbacks_to_the_server_itself_are_rejected(results: Any) -> None:
    by_text, by_address = OWN[:4], OWN[4:]
    assert {results["own"][url] for url in by_text} == {"callback-refused"}
    assert {results["own"][url] for url in by_address} == {UNREACHABLE}
