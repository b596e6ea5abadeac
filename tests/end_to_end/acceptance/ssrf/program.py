"""Run every SSRF case against a real server and print the results as JSON.

Run `python -m tests.end_to_end.acceptance.ssrf.program FOLDER` inside the network namespace.
"""

from __future__ import annotations

import json
import re
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Lock
from typing import Any

import trustme

from restante.egress.errors import EgressRefused
from restante.egress.url import parse_url
from tests.end_to_end.acceptance.ssrf.callback_api import OUR_ADDRESS, OURS, CallbackDeployment
from tests.end_to_end.acceptance.ssrf.dns_server import DnsServer
from tests.end_to_end.acceptance.ssrf.listener import (
    CatchAllListener,
    bomb,
    huge,
    redirecting,
    slow,
)
from tests.end_to_end.acceptance.ssrf.network import NAMESERVER, configure_namespace
from tests.restante.egress.canned import PUBLIC
from tests.support.approvals import build_approval
from tests.support.vectors.ssrf import CASES
from tests.support.waiting import wait_until

AT_ONCE = 18
MANY = [f"1.1.{n // 256}.{n % 256}" for n in range(60)]
HOSTILE_RESPONSES = {"slow": slow, "huge": huge, "bomb": bomb}
CERTIFICATES = ("unknown-authority", "expired", "wrong-name")
OWN = (
    *(f"https://{OURS}/", f"https://{OURS.upper()}:8443/hook", f"https://{OURS}./"),
    *(f"https://{OUR_ADDRESS}/", "https://alias.example.net/", "https://chain.example.net/"),
)
REBOUND = {
    "loopback": ["127.0.0.1"],
    "loopback6": ["::1"],
    "metadata": ["169.254.169.254"],
    "private": ["10.0.0.1"],
    "mixed": [PUBLIC, "127.0.0.1"],
    "nat64": ["64:ff9b::7f00:1"],
    "mapped": ["::ffff:127.0.0.1"],
    "ours": [OUR_ADDRESS],
    "many": [*MANY, "127.0.0.1"],
}


def host_of(case: dict[str, Any]) -> str:
    """Return the hostname of a case. Cases with scripted responses get a unique one."""
    host = re.sub(r"^[a-zA-Z]+:/*([^/:?#@\\]*).*", r"\1", case["url"], flags=re.DOTALL).lower()
    return f"{case['id'].lower()}.{host}" if "responses" in case else host


class HostileNetwork:
    """The server under test, its DNS server and the listeners."""

    def __init__(self, folder: Path) -> None:
        authority = trustme.CA()
        self.deployment = CallbackDeployment(
            folder, authority
        )  # first: no thread is there yet when it forks
        self.names = DnsServer(NAMESERVER, default=[PUBLIC])
        self.everywhere = CatchAllListener(authority)
        self._url_locks: dict[str, Lock] = {}

    def case(self, case: dict[str, Any]) -> str:
        """The verdict: at registration, and at challenges after it."""
        host, url = host_of(case), case["url"]
        if "responses" in case:
            (response,) = case["responses"]
            fields = dict(response.get("headers", {}))
            fields |= {"Location": response["location"]} if "location" in response else {}
            self.everywhere.answering[host] = redirecting(response["status"], fields)
            url = url.replace("redir.example.com", host)
        answers = case.get("resolves_to", [[PUBLIC]])
        if "dns_error" in case:
            self.names.fail(host, case["dns_error"])
        elif host and "hooks.example.com" not in host:
            self.names.say(host, answers)
        rounds = len(answers) - 1 if case.get("op", "").endswith("deliver") else 0
        with self._get_lock(url):
            return self._register_and_challenge(url, rounds)

    def _get_lock(self, url: str) -> Lock:
        """Cases with the same normalized URL would share one callback, and delete each other's."""
        try:
            return self._url_locks.setdefault(parse_url(url).url, Lock())
        except EgressRefused:
            return Lock()

    def _register_and_challenge(self, url: str, rounds: int) -> str:
        status, told = self.deployment.register(url)
        made = told
        while status in (200, 201) and rounds:
            rounds -= 1
            status, told = self.deployment.call_callbacks(
                "POST", f"/{made['callback_id']}/challenge", {}
            )
        self._remove(made)
        return "allow" if status in (200, 201) else refusal(told)

    def refused(self, url: str) -> str:
        """Register a callback and return the problem slug, or "allowed"."""
        told = self.deployment.register(url)[1]
        self._remove(told)
        return refusal(told)

    def _remove(self, told: dict[str, Any]) -> None:
        if "callback_id" in told:
            self.deployment.call_callbacks("DELETE", f"/{told['callback_id']}")

    def rebound(self) -> dict[str, Any]:
        """Approve callbacks with public addresses, then rebind them to internal ones."""
        ids = {}
        for kind in REBOUND:
            status, told = self.deployment.register(f"https://{kind}.example.net/hook")
            assert status == 201, told
            ids[kind] = told["callback_id"]
            approved = self.deployment.post_as_admin(
                f"admin/callbacks/{ids[kind]}/approve", build_approval(told)
            )
            assert approved[0] == 200, approved
        before = len(self.everywhere.dialled)
        for kind, answers in REBOUND.items():
            self.names.say(f"{kind}.example.net", [answers])
        status, told = self.deployment.post_as_admin("events", self.deployment.build_event())
        assert status == 201, told

        def tried(callback_id: str) -> bool:
            one = self.deployment.call_callbacks("GET", f"/{callback_id}")[1]
            return bool(one["failures"] or one["delivered_at"])

        wait_until(
            lambda: all(map(tried, ids.values())), "every delivery to be tried", timeout_seconds=60
        )
        return {
            "dialled": self.everywhere.told()[before:],
            "lookups": {kind: self.names.lookups(f"{kind}.example.net") for kind in REBOUND},
        }


def refusal(told: dict[str, Any]) -> str:
    """The slug of a problem, with the reason if there is one."""
    slug = str(told.get("type", "allowed")).rpartition("/")[2]
    return f"{slug} {told['reason']}" if "reason" in told else slug


def main(folder: Path) -> dict[str, Any]:
    configure_namespace()
    network = HostileNetwork(folder)
    for host, answering in HOSTILE_RESPONSES.items():
        network.everywhere.answering[f"{host}.example.net"] = answering
    network.names.say(OURS, [[OUR_ADDRESS]])
    for name, other in (("alias", OURS), ("chain", "alias.example.net")):
        network.names.alias(f"{name}.example.net", other)
    network.names.alias("internal.example.net", "further.example.net")
    network.names.alias("further.example.net", "loopback.example.com")
    network.names.say("loopback.example.com", [["127.0.0.1"]])
    network.names.say("crowd.example.net", [MANY])
    hosts = [*HOSTILE_RESPONSES, *CERTIFICATES, "internal", "crowd"]
    try:
        with ThreadPoolExecutor(AT_ONCE) as pool:
            own = dict(zip(OWN, pool.map(network.refused, OWN), strict=True))
            malice = pool.map(
                network.refused, [f"https://{host}.example.net/hook" for host in hosts]
            )
            cases = pool.map(network.case, CASES)
            said = {
                "own": own,
                "malice": dict(zip(hosts, malice, strict=True)),
                "cases": dict(zip([case["id"] for case in CASES], cases, strict=True)),
            }
        once = network.names.lookups("rb1.example.com")
        rebound = network.rebound()
        return {**said, "once": once, "rebound": rebound, "dialled": network.everywhere.told()}
    finally:
        network.deployment.served.kill()


if __name__ == "__main__":
    sys.stdout.write(json.dumps(main(Path(sys.argv[1]))))
