"""A row that fails for a reason of its own uses attempts, and an outage does not."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import replace
from itertools import cycle
from pathlib import Path

import httpx2
import pytest
import trustme

from restante_agent.errors import RestanteError
from restante_agent.outbox import poison
from restante_agent.outbox.relay import Relay
from tests.end_to_end.acceptance.proxies import HAProxy, replaced
from tests.sdk.python.outbox.relaying import (
    InterceptingTransport,
    Outbox,
    Recipient,
    RelayFactory,
    build_problem,
    drain,
    is_publish,
)
from tests.sdk.python.real_server import Account
from tests.support.ports import free_port
from tests.support.programs.unavailable import skip_if_unavailable

Failure = httpx2.Response | httpx2.TransportError
FORBIDDEN = httpx2.Response(403, html="Forbidden")
FAILURES: dict[str, Failure] = {
    "firewall": FORBIDDEN,
    "too large": httpx2.Response(413, html="Too large"),
    "block page": httpx2.Response(200, html="Blocked"),
    "swallowed": httpx2.Response(201, json={"events": []}),
    "redirect": httpx2.Response(302, headers={"location": "/blocked"}),
    "gateway": httpx2.Response(502, html="Bad gateway"),
    "server": build_problem(500, "internal-error"),
    "reset": httpx2.ReadError("reset"),
    "timeout": httpx2.ReadTimeout("timeout"),
}


def fail_if(
    network: InterceptingTransport, matches: Callable[[bytes], bool], failure: Failure
) -> None:
    def hook(request: httpx2.Request) -> httpx2.Response | None:
        if not is_publish(request) or not matches(request.content):
            return None
        if isinstance(failure, Exception):
            raise failure
        return failure

    network.hook = hook


def run_rounds(worker: Relay, count: int) -> None:
    for _ in range(count):
        with suppress(RestanteError):
            worker.run_once()


def test_attempts_add_up_across_relays_and_hold_back_later_rows(
    outbox: Outbox, recipient: Recipient, network: InterceptingTransport, make_relay: RelayFactory
) -> None:
    outbox.add(**{key: recipient.message(key) for key in ("before", "<script>", "after")})
    fail_if(network, lambda body: b"<script>" in body, FORBIDDEN)

    for _ in range(4):
        run_rounds(make_relay(outbox), 1)
    assert outbox.list_keys("attempts = 4 AND last_error LIKE '%403%'") == ["<script>"]
    assert recipient.read_labels() == ["before"]

    drain(make_relay(outbox))
    assert outbox.list_failed() == {"<script>": 403}
    assert recipient.read_labels() == ["before", "after"]


@pytest.mark.parametrize("failure", FAILURES.values(), ids=FAILURES)
def test_failure_counts_only_if_it_follows_the_content(
    sqlite_outbox: Outbox,
    recipient: Recipient,
    network: InterceptingTransport,
    make_relay: RelayFactory,
    failure: Failure,
) -> None:
    sqlite_outbox.add(**{key: recipient.message(key) for key in ("a", "<script>", "b")})
    worker = make_relay(sqlite_outbox)

    fail_if(network, lambda _: True, failure)
    run_rounds(worker, 7)
    # The server validates requests, but cannot store events.
    fail_if(network, lambda body: b"outbox_probe" not in body, failure)
    run_rounds(worker, 2)
    assert sqlite_outbox.list_keys("attempts = 0 AND sent_at IS NULL") == ["a", "<script>", "b"]

    fail_if(network, lambda body: b"<script>" in body, failure)
    run_rounds(worker, 10)
    assert list(sqlite_outbox.list_failed()) == ["<script>"]
    assert recipient.read_labels() == ["a", "b"]


@pytest.mark.parametrize("backends", ["x.", "x..", "x...", "xx.", "x...."])
def test_dead_backends_of_a_load_balancer_poison_nothing(
    sqlite_outbox: Outbox,
    recipient: Recipient,
    network: InterceptingTransport,
    make_relay: RelayFactory,
    backends: str,
) -> None:
    turns = cycle(backends)
    fail_if(network, lambda _: next(turns) == "x", FAILURES["gateway"])
    sqlite_outbox.add(a=recipient.message("a"))

    make_relay(sqlite_outbox).run(until_empty=True)

    assert recipient.read_labels() == ["a"]


def test_slow_network_uses_no_attempts_of_a_large_row(
    sqlite_outbox: Outbox,
    recipient: Recipient,
    network: InterceptingTransport,
    make_relay: RelayFactory,
) -> None:
    fail_if(network, lambda body: len(body) > 1500, FAILURES["timeout"])
    sqlite_outbox.add(a=recipient.message("x" * 2000))

    run_rounds(make_relay(sqlite_outbox), 3)

    assert sqlite_outbox.list_keys("attempts = 0") == ["a"]


class Firewall(HAProxy):
    """Answers 403 to each request whose body contains `<script>`."""

    def adapted(self, text: str) -> str:
        rule = "option http-buffer-request\n    http-request deny if { req.body -m sub <script> }"
        return replaced(super().adapted(text), ("default_backend", f"{rule}\n    default_backend"))


@pytest.mark.slow
def test_row_that_haproxy_refuses_is_poisoned_and_replayed_with_its_key(
    sqlite_outbox: Outbox,
    publisher: Account,
    recipient: Recipient,
    network: InterceptingTransport,
    make_relay: RelayFactory,
    stack: ExitStack,
    tmp_path: Path,
) -> None:
    skip_if_unavailable(HAProxy.program)
    authority, ca_file = trustme.CA(), str(tmp_path / "ca.pem")
    authority.cert_pem.write_to_path(ca_file)
    upstream = publisher.url.removeprefix("http://")
    proxy = Firewall(tmp_path / "proxy", authority.issue_cert("localhost"), upstream, free_port())
    stack.callback(proxy.stop)
    labels = ["<script>" if number == 7 else number for number in range(20)]
    rows = {f"k{n}": recipient.message(label, ordering_key="k") for n, label in enumerate(labels)}
    sqlite_outbox.add(**rows)

    with replace(publisher, url=proxy.url).client(ca_file=ca_file) as client:
        worker = Relay(client, sqlite_outbox.database, poll_seconds=0.001, retention_seconds=3600)
        run_rounds(worker, 20)

    (row,) = poison.list_poison(sqlite_outbox.database)
    assert (row.idempotency_key, row.status, row.error[:14]) == ("k7", 403, "Attempt 5 of 5")
    assert recipient.read_labels() == [n for n in range(20) if n != 7]
    list(poison.replay(sqlite_outbox.database))
    drain(make_relay(sqlite_outbox))
    assert json.loads(network.bodies[-1])["idempotency_key"] == "k7"
    assert recipient.read_labels()[-1] == "<script>"
