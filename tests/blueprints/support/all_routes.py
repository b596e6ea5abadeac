"""List every route of the URL map, with a URL that names existing resources."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from flask import Flask

from blueprints.api_common.auth import Access, find_access
from tests.blueprints.support.route_requests import CALLS, Ids
from tests.end_to_end.browser.pages import build_url

PUBLIC_VALUES = {"name": "reference/http-api", "secret": "x" * 43, "filename": "css/questions.css"}


class RouteCase(NamedTuple):
    method: str
    rule: str
    url: str
    access: Access

    def __str__(self) -> str:
        return f"{self.method} {self.rule}"


def iter_routes(app: Flask, ids: Ids, values: Mapping[str, str]) -> Iterator[RouteCase]:
    """Yield each method of each route. Take `ids` and `values` from `seed_resources`.

    Raises:
        KeyError: An API route has no entry in CALLS, or a URL variable has no value.
    """
    for rule in app.url_map.iter_rules():
        access = find_access(app.view_functions[rule.endpoint])
        for method in sorted(rule.methods - {"HEAD"}):
            if access.session or access.public_reason:
                url = build_url(rule, PUBLIC_VALUES | values)
            else:
                url = CALLS[method, rule.rule].path(rule.rule, ids)
            yield RouteCase(method, rule.rule, url, access)
