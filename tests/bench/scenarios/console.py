"""Check that console pages stay fast for a very large tenant, and compare it with a small one.

Pages come from the URL map, and their variants (filters, sort orders, next page) from links and
forms. A new page is therefore measured automatically. A "template" is a URL with `{name}` in place
of each id, which identifies the same page in both tenants.
"""

from __future__ import annotations

import gc
import re
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from statistics import median
from urllib.parse import parse_qsl, urlencode, urljoin, urlsplit

from bench.harness.scenario import Context, Outcome, Result, Target
from bench.harness.seed import without_fsync
from blueprints.api.auth import get_access
from restante.permissions.roles import Role
from restante.reporting.stats.samples import latest_samples
from restante_server.jobs.runtime import make_maintenance_jobs
from testkit.servers import Server
from testkit.serving import RestanteCommand
from tests.bench.scenarios.console_data import (
    AGENTS,
    SEARCHES,
    SPIKE_SIGNATURE,
    seed_questions,
    seed_tenant,
)
from tests.blueprints.console.support.browser import Browser, make_operator, signed_in
from tests.blueprints.console.support.html import Element
from tests.blueprints.console.support.resources import seed_resources
from tests.blueprints.support.world import open_world
from tests.browser.pages import NO_PAGES, pages_of

MAX_PAGE_MS = 1_000
SMALL_EVENTS = 1_000
PAGINATION_PARAMETERS = {"page", "before", "from"}
UNBOUNDED_PAGES = {
    "/events/cancel",
    "/quarantine/redrive",
    "/quarantine/discard",
    "/audit/verification",
}
"""Skipped, because dry runs and audit verification must read every row that they cover."""
DRAFT_VARIABLE = "draft_id"
"""Pages with this variable are skipped. They only show a form that was saved during a sign-in."""
SIGN_IN_INTERVAL_SECONDS = 120.0
MAX_VARIANTS = 4
"""The number of values to try for each combination of query parameters."""
MAX_NAME_LENGTH = 16
"""Longer example values are ids. Shorter ones are names, which are the same in both tenants."""
_ANY_ID = re.compile(r"[a-z]+_[0-9a-f]{32}")


def run(context: Context) -> Outcome:
    results, targets = [], []
    events = context.args.console_events // context.size(1, short=20)
    for server in context.servers:
        pages = []
        for page in measure(server, events, context.args.console_agents, context.size(11, short=5)):
            print(
                f"  {server.kind} {page['ratio']:.2f}: {page['small_ms']:.1f} ms small,"
                f" {page['large_ms']:.1f} ms large, {page['path']}"
            )
            pages.append(page)
        worst = max(pages, key=lambda page: page["large_ms"])
        name = f"{server.kind}: milliseconds for the slowest console page"
        targets.append(Target(name, worst["large_ms"], MAX_PAGE_MS, detail=worst["path"]))
        name = f"{server.kind}: console pages over the time limit"
        too_slow = sum(page["large_ms"] > MAX_PAGE_MS for page in pages)
        targets.append(Target(name, too_slow, 0, detail=f"of {len(pages)}"))
        results += pages
    return Outcome(results, targets)


class Console:
    """An in-process console on its own database, with a tenant and a platform administrator."""

    def __init__(self, url: str, events: int, agents: int, stack: ExitStack) -> None:
        RestanteCommand(url).upgrade()
        self.world = stack.enter_context(open_world(url, {}))
        home, ids = seed_resources(self.world, "acme", "anna", slug="main")
        seed_tenant(self.world, home, events, agents=agents)
        self.ids: dict[str, str] = {**ids, "signature": SPIKE_SIGNATURE}
        self._operators = (
            make_operator(self.world, role=Role.TENANT_ADMIN),
            make_operator(self.world, None, Role.PLATFORM_ADMIN, "root@example.com"),
        )
        self.ids["question_id"] = seed_questions(self.world, self._operators[0])
        del self.ids[DRAFT_VARIABLE]
        jobs = make_maintenance_jobs(self.world.state.database)
        self._sampler = next(job for job in jobs if job.name == "sampler")
        self._next_sample_at = self._next_sign_in_at = 0.0
        self.refresh()

    def refresh(self) -> None:
        """Run the sampler when it is due, and sign in again before sudo mode expires."""
        if (start := time.monotonic()) >= self._next_sample_at:
            self._sampler.run_once()
            end = time.monotonic()
            self._next_sample_at = end + self._sampler.next_pause(end - start)
            state = self.world.state
            state.metrics.sample = state.database.run(latest_samples)
        if time.monotonic() >= self._next_sign_in_at:
            self._next_sign_in_at = time.monotonic() + SIGN_IN_INTERVAL_SECONDS
            self._tenant, self._platform = (signed_in(self.world, o) for o in self._operators)

    def browser_for(self, url: str) -> Browser:
        return self._platform if url.startswith("/platform") else self._tenant

    def time_page(self, url: str) -> float:
        browser = self.browser_for(url)
        start = time.perf_counter()
        response = browser.get(url)
        seconds = time.perf_counter() - start
        if response.status_code != 200:
            raise RuntimeError(f"GET {url} returned {response.status_code}: {response.text[:300]}")
        return seconds


def measure(server: Server, events: int, agents: int, samples: int) -> Iterator[Result]:
    """Yield the median time of each page and of /metrics, alternating between the tenants."""
    with ExitStack() as stack:
        with without_fsync(server):
            small = Console(server.create_database("bench_console_s"), SMALL_EVENTS, AGENTS, stack)
            large = Console(server.create_database("bench_console_l"), events, agents, stack)
        gc.collect()
        gc.freeze()  # Keep the garbage collector from scanning both applications during a request.
        stack.callback(gc.unfreeze)
        for template, url in {"/metrics": "/metrics", **_discover_pages(large)}.items():
            small.refresh()
            large.refresh()
            small_url = _first_page_url(template, small.ids)
            pairs = [(small.time_page(small_url), large.time_page(url)) for _ in range(samples + 1)]
            small_ms, large_ms = (1000 * median(times) for times in zip(*pairs[1:], strict=True))
            timing = {"small_ms": small_ms, "large_ms": large_ms, "ratio": large_ms / small_ms}
            yield {"kind": server.kind, "path": template, **timing}


def _discover_pages(console: Console) -> dict[str, str]:
    """Return the URL of every page and variant, by template."""
    app = console.world.app
    for rule in app.url_map.iter_rules():
        access = get_access(app.view_functions[rule.endpoint])
        is_page = access is not None and access.session and "GET" in (rule.methods or ())
        is_measured = is_page and rule.rule not in NO_PAGES
        if is_measured and not rule.arguments <= {*console.ids, DRAFT_VARIABLE}:
            raise RuntimeError(f"The seed data has no example id for {rule.rule}.")
    pages = {
        _to_template(url, console.ids): url
        for role in (Role.TENANT_ADMIN, Role.PLATFORM_ADMIN)
        for url in pages_of(app, role, console.ids)
        if url.startswith("/platform") is (role is Role.PLATFORM_ADMIN)
    }
    urls = {template: _first_page_url(template, console.ids) for template in SEARCHES}
    for template, url in pages.items():
        browser = console.browser_for(url)
        status = browser.get(url).status_code
        if status == 404:
            raise RuntimeError(f"GET {url} returned 404. Check the seed data.")
        if status != 200:  # The page redirects or needs more parameters.
            continue
        urls[template] = url
        for link in _find_links(browser.page, url):
            variant = _to_template(link, console.ids)
            parts = urlsplit(variant)
            similar = sum(_shape(known) == _shape(variant) for known in urls)
            if parts.path in pages and not _ANY_ID.search(parts.query) and similar < MAX_VARIANTS:
                urls.setdefault(variant, link)
    return {t: url for t, url in urls.items() if urlsplit(t).path not in UNBOUNDED_PAGES}


def _find_links(page: Element, url: str) -> Iterator[str]:
    """Yield the targets of a page's links, and one URL for each option in its GET forms."""
    for link in page.all("a"):
        yield urljoin(url, link.attributes.get("href", "")).partition("#")[0]
    for form in page.all("form"):
        if form.attributes.get("method", "get") == "get":
            action = urljoin(url, form.attributes.get("action") or url)
            for field in form.all("select"):
                for option in field.all("option"):
                    query = {field.attributes["name"]: option.attributes.get("value", option.text)}
                    yield f"{action}?{urlencode(query)}"


def _to_template(url: str, ids: Mapping[str, str]) -> str:
    for name, value in ids.items():
        if len(value) > MAX_NAME_LENGTH:
            url = url.replace(value, f"{{{name}}}")
    parts = urlsplit(url)
    query = sorted((k, "" if k in PAGINATION_PARAMETERS else v) for k, v in parse_qsl(parts.query))
    return parts.path + (f"?{urlencode(query, safe='{}')}" if query else "")


def _first_page_url(template: str, ids: Mapping[str, str]) -> str:
    for name, value in ids.items():
        template = template.replace(f"{{{name}}}", value)
    parts = urlsplit(template)
    query = [(k, v) for k, v in parse_qsl(parts.query) if k not in PAGINATION_PARAMETERS]
    return parts.path + (f"?{urlencode(query)}" if query else "")


def _shape(template: str) -> tuple[str, ...]:
    """Return a template's path and the names of its query parameters."""
    parts = urlsplit(template)
    return parts.path, *(key for key, _ in parse_qsl(parts.query, keep_blank_values=True))
