"""Search for the oldest event in a real browser, while a sender publishes to a real server."""

from __future__ import annotations

import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from bench.harness.month import RARE_KEY, RARE_TYPE, build_event
from bench.harness.month_costs import Installation, create_sign_in_path
from bench.harness.scenario import Result
from tests.support.programs.chromium import chromium
from tests.support.serving import UnforkedServer

TIMEOUT_MILLISECONDS = 300_000
PUBLISH_INTERVAL_SECONDS = 0.05
FILTERS = {
    "type": f"type={RARE_TYPE}",
    "ordering key": f"ordering_key={RARE_KEY}",
    "type in one inbox": f"type={RARE_TYPE}&recipient=busy",
}


def search_in_browser(site: Installation) -> Result:
    """Return the seconds that each filter takes without a click, and how the publishes fared.

    Raises:
        playwright.sync_api.TimeoutError: A filter did not find the event.

    """
    with site.open() as world:
        sign_in_path = create_sign_in_path(world, site.month)
    server = UnforkedServer(site.url, log=site.folder / "serve.log", settings=site.settings)
    with server, chromium() as browser, ThreadPoolExecutor(1) as pool:
        page, seconds, is_done = browser.new_page(base_url=server.url), {}, threading.Event()
        page.goto(sign_in_path)
        page.get_by_role("button", name="Sign in").click()
        page.wait_for_url(lambda url: "/sign-in" not in url)
        publishing = pool.submit(_publish_until, is_done, site, server)
        try:
            for name, query in FILTERS.items():
                start = time.monotonic()
                page.goto(f"/events?{query}")
                row = page.locator(f'tbody a[href*="{site.month.first_event_id}"]')
                row.first.wait_for(timeout=TIMEOUT_MILLISECONDS)
                seconds[name] = round(time.monotonic() - start, 1)
        finally:
            is_done.set()
        publishes = publishing.result()
        page.close()
        server.stop()
    return {"seconds": seconds, **publishes}


def _publish_until(is_done: threading.Event, site: Installation, server: UnforkedServer) -> Result:
    month, durations, failed = site.month, [], 0
    sender = replace(month.sender, client=server.client).signed_in()
    for number in itertools.count(2 * month.events):
        event, start = build_event(number, month.offline, 1_000), time.monotonic()
        if sender.post("events", event).status_code != 201:
            failed += 1
        durations.append(time.monotonic() - start)
        if is_done.wait(PUBLISH_INTERVAL_SECONDS):
            break
    slowest_ms = round(1000 * max(durations), 1)
    return {"publishes": len(durations), "failed": failed, "slowest_publish_ms": slowest_ms}
