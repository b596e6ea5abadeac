"""Lead from every step of an action back to the filtered list on which it started.

`url_for` adds the list's URL to links, forms and redirects as the parameter `back`, so each tab
keeps its own list. The layout shows it as a link. Only the URL of a list is accepted.
"""

from __future__ import annotations

from typing import Any
from urllib.parse import quote

from flask import has_request_context, request

from blueprints.console.common.filter_bar import with_query
from blueprints.console.common.responses import match_rule, safe_next_url
from blueprints.console.common.search_steps import PROGRESS_FIELD

BACK_FIELD = "back"
RETURNING_FIELD = "returning"
"""Marks a link back to a cause. If the action has emptied it, the link opens the list of causes."""
_MAX_URL_LENGTH = 2_000
_CAUSE_PAGES = ("console.quarantine.show_cause", "console.quarantine.show_sample")
"""These lists have their filter in the path."""
_LISTS = frozenset(
    {
        *_CAUSE_PAGES,
        "console.assignments.index",
        "console.callbacks.index",
        "console.event_list.show_payloads",
        "console.event_list.show_selected_payload",
        "console.events.index",
        "console.inboxes.show",
        "console.quarantine.events",
        "console.quarantine.index",
        "console.scopes.index",
        "console.services.index",
    }
)
_ACTION_BLUEPRINTS = frozenset(
    {
        "console.amend",
        "console.assignments",
        "console.bulk_cancel",
        "console.callbacks",
        "console.erasure",
        "console.events",
        "console.jobs",
        "console.leases",
        "console.redrive",
        "console.scopes",
        "console.services",
        "console.test_event",
    }
)


def find_return_url() -> str | None:
    """Return the list that the request's `back` parameter names, or None if it names no list."""
    url = safe_next_url(request.args.get(BACK_FIELD), max_length=_MAX_URL_LENGTH)
    rule = match_rule(url.partition("?")[0], "GET") if url else None
    if not url or not rule or rule.endpoint not in _LISTS:
        return None
    if rule.endpoint in _CAUSE_PAGES and f"{RETURNING_FIELD}=" not in url:
        return with_query(url, {RETURNING_FIELD: "yes"})
    return url


def build_list_url() -> str:
    """Return the URL of the first page of the list that this request shows."""
    cleared = dict.fromkeys(("page", "selected", PROGRESS_FIELD, BACK_FIELD, RETURNING_FIELD))
    return with_query(quote(request.path), request.args, cleared)


def add_return_url(endpoint: str, values: dict[str, Any]) -> None:
    """Add `back` to the URL of an action. This is a `url_defaults` callback."""
    is_action = endpoint.rpartition(".")[0] in _ACTION_BLUEPRINTS and endpoint not in _LISTS
    if not is_action or not has_request_context():
        return
    if request.endpoint not in _LISTS:
        values.setdefault(BACK_FIELD, find_return_url())
        return
    url = build_list_url()
    is_filtered = "?" in url or request.endpoint in _CAUSE_PAGES
    if is_filtered and len(url) <= _MAX_URL_LENGTH:
        values.setdefault(BACK_FIELD, url)
