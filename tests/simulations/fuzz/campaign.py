"""Send mutated requests to every target, and collect the findings."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import cache, partial
from itertools import islice

from tests.blueprints.support.route_requests import routes
from tests.simulations.fuzz.checks import Response, check_response
from tests.simulations.fuzz.mutations import FuzzedRequest, Sampler, Target, mutate
from tests.simulations.fuzz.targets import Targets

SAFE_METHODS = ("GET", "HEAD", "OPTIONS")


@dataclass
class Campaign:
    """One pass over the endpoints, with `variants` mutations for each place in a request."""

    targets: Targets
    send: Callable[[FuzzedRequest], Response]
    seed: int
    variants: int
    statuses: Counter[int] = field(default_factory=Counter)
    findings: list[str] = field(default_factory=list)

    def fuzz_api(self) -> None:
        """Fuzz every endpoint that takes an access token, and every MCP tool."""
        for route in routes(self.targets.world.app):
            self._fuzz(str(route), partial(self.targets.api, route))
        self._fuzz_group("mcp", self.targets.mcp_tools)
        self._fuzz_group("a2a", self.targets.a2a_methods)

    def fuzz_pages(self) -> None:
        """Fuzz the OAuth endpoints, the public pages and the console."""
        self._fuzz_group("oauth", self.targets.oauth)
        self._fuzz_group("public", self.targets.public)
        self._fuzz_group("console", self.targets.console)

    def _fuzz_group(self, name: str, discover: Callable[[], Iterable[Target]]) -> None:
        # Discovery is slow, so repeat it only after the tenant has been replaced.
        for_tenant = cache(lambda _tenant: list(discover()))
        for index in range(len(for_tenant(self.targets.tenant))):
            self._fuzz(f"{name} {index}", lambda i=index: for_tenant(self.targets.tenant)[i])

    def _fuzz(self, name: str, build_target: Callable[[], Target]) -> None:
        """Send all mutations of a target. If one breaks the tenant, continue in a new tenant."""
        sent = 0
        while True:
            target = build_target()
            sample = Sampler(random.Random(f"{self.seed} {name}"), self.variants)
            for request in islice(mutate(target, sample), sent, None):
                sent += 1
                response = self._send_and_check(request, target)
                changed_data = request.method not in SAFE_METHODS and response.status < 400
                if changed_data and not self.targets.is_usable():
                    self.targets.reset()
                    break
            else:
                return

    def _send_and_check(self, request: FuzzedRequest, target: Target) -> Response:
        response = self.send(request)
        self.statuses[response.status] += 1
        # The documented statuses do not apply if the request went to another path, or if the HTTP
        # server rejected it before it reached the application.
        reached_endpoint = request.mutation != "path" and "restante-version" in response.headers
        for message in check_response(response, target.statuses if reached_endpoint else None):
            self.findings.append(f"{message}: {request}\n  {response.body[:300]!r}")
        return response
