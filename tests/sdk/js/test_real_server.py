"""The JavaScript SDK against a real server, in Node and in a browser."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser, BrowserContext, Page

from tests.sdk.js.node_tests import NODE_VERSIONS, PACKAGE, run_cases, with_package
from tests.sdk.js.page_server import PageServer
from tests.sdk.python.real_server import PROJECT, Account, SdkServer, start_sdk_server
from tests.support.programs.chromium import chromium
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

ACTIONS = ("read", "claim", "publish", "memory")


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SdkServer]:
    started = start_sdk_server(tmp_path_factory.mktemp("served"), RESTANTE_HEARTBEAT_SECONDS="1")
    yield started
    started.served.process.kill_group()


@pytest.fixture(scope="module")
def signed_server(server: SdkServer) -> SdkServer:
    """Return the same server with a tenant that requires signatures."""
    return SdkServer(server.served, require_signatures=True)


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    context = chromium()
    yield skip_if_unavailable(context.__enter__)
    context.__exit__(None, None, None)


def credentials(account: Account) -> dict[str, str]:
    return {"client_id": account.client_id, "client_secret": account.client_secret}


@pytest.mark.parametrize("version", NODE_VERSIONS)
def test_node_tests_pass_against_a_real_server(
    version: str, signed_server: SdkServer, tmp_path: Path
) -> None:
    server = SdkServer(signed_server.served)  # Each version needs its own tenant for the names.
    accounts = {
        "url": server.served.url,
        "project": PROJECT,
        **{
            name: credentials(server.agent(*ACTIONS))
            for name in ("plain", "backlog", "poisoned", "lastChance", "released", "outage")
        },
        **{
            name: credentials(server.named_agent(name, capabilities=["sum"]))
            for name in ("left", "right")
        },
        "integers": credentials(server.agent(*ACTIONS)),
        "loop": credentials(signed_server.agent(*ACTIONS)),
        "echo": credentials(server.agent(*ACTIONS)),
        "names": credentials(server.agent(*ACTIONS, "callback")),
        "strict": credentials(signed_server.agent(*ACTIONS)),
    }
    run_cases(
        with_package(tmp_path / "node"),
        "real_server.mjs",
        version=version,
        env={"ACCOUNTS": json.dumps(accounts)},
    )


START_AGENT = """
async ({url, agentId}) => {
  const sdk = globalThis.sdk = await import("/sdk/index.js");
  const token = async (options) =>
    (await fetch("/token", {method: "POST", body: JSON.stringify(options)})).json();
  const client = globalThis.client = new sdk.Client({baseUrl: url, agentId, token});
  const seen = globalThis.seen = [], warnings = globalThis.warnings = [];
  const log = {info() {}, warn: (text) => warnings.push(text), error: (text) => warnings.push(text)};
  const agent = globalThis.agent = new sdk.Agent(client, ({event, generation}) => {
    seen.push([event.payload.n, generation, event.producer.signed]);
    return {heard: event.payload.n, id: event.payload.id};
  }, {log});
  globalThis.running = agent.run().catch((error) => warnings.push(`ended: ${error}`));
}
"""


def allow_origin(signed_server: SdkServer, origin: str) -> None:
    """Allow cross-origin requests from `origin` to the tenant."""
    admin = signed_server.service("tenant:agents:write")
    body = {"allowed_origins": [origin]}
    assert admin.caller.signed_in().call("PATCH", "admin/tenant", json=body).status_code == 200


def open_tab(context: BrowserContext, origin: str, account: Account) -> Page:
    """Open a tab and start an agent in it."""
    page = context.new_page()
    page.goto(f"{origin}/")
    page.evaluate(START_AGENT, {"url": account.url, "agentId": account.client_id})
    return page


def close_when_idle(page: Page) -> None:
    """Close a tab without stopping its agent, once the server has answered all its requests.

    A connection can briefly outlive its tab. A claim that was still waiting would take the next
    event and hold it until the lease expired.
    """
    page.evaluate("() => { globalThis.fetch = () => new Promise(() => {}); }")
    for request in page.requests():
        request.response()
    page.close()


def publish(page: Page, n: int) -> str:
    text = """async ([project, n]) => (await client.publish(
        {recipients: [client.agentId], project, payload: {type: "n", n, id: 2n ** 60n + 1n}}
    )).events[0].event_id"""
    event_id: str = page.evaluate(text, [PROJECT, n])
    return event_id


def handled_events(*pages: Page) -> list[Any]:
    return sorted(item for page in pages for item in page.evaluate("seen"))


def count_streams(page: Page) -> int:
    count: int = page.evaluate("client.inbox.stats().then(({streams}) => streams)")
    return count


INSPECT_STATE = """async (eventId) => {
  const finished = await client.core.store.use(console, (state) => state.find(eventId));
  return finished.result;
}"""


def test_cross_origin_tabs_share_a_stream_and_finished_events(
    signed_server: SdkServer, browser: Browser
) -> None:
    account = signed_server.agent(*ACTIONS)
    site = PageServer(PACKAGE, account)
    allow_origin(signed_server, site.origin)
    context = browser.new_context()
    first, second = (open_tab(context, site.origin, account) for _ in range(2))
    wait_until(lambda: count_streams(second) == 1, "one tab has a stream")
    event_id = publish(second, 1)
    heard = {"heard": 1, "id": 2**60 + 1}
    wait_until(lambda: handled_events(first, second) == [[1, 1, True]], "the event is handled once")
    wait_until(
        lambda: second.evaluate("id => client.receipts.get(id)", event_id)["result"] == heard,
        "the receipt has the result",
    )
    result = second.evaluate(INSPECT_STATE, event_id)
    assert result == heard
    assert count_streams(second) == 1
    close_when_idle(first)
    publish(second, 2)
    wait_until(lambda: [2, 1, True] in handled_events(second), "the second tab handles events")
    wait_until(lambda: count_streams(second) == 1, "the second tab has the stream")
    assert second.evaluate("warnings") == []
    summary = second.evaluate("agent.stop(), running")
    assert summary["acked"] == summary["claimed"] >= 1
    context.close()
    site.close()
