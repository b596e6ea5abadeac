"""The requests of a search that goes on by itself (`restante.storage.search_steps`).

A list's URL takes the token of its search as `progress`. As a link, that URL takes the next step
and shows the whole page. `static/js/search-steps.js` requests the same URL for only the blocks of
`layout/search_step.html`, and adds the token to the page's polls.
"""

from __future__ import annotations

from typing import Any

from flask import request

from blueprints.console.common.forms import paging
from restante.storage.search_steps import Resume
from restante_server.extensions import htmx

PROGRESS_FIELD = "progress"


def is_search_step() -> bool:
    """Return whether the page's script sent this request to take the next step of a search."""
    return request.method == "GET" and htmx.trigger == "search-step"


def search_paging(limit: int) -> dict[str, Any]:
    """Return the arguments that select the page and the search which the query string names."""
    token = request.args.get(PROGRESS_FIELD)
    resume = Resume(token, is_poll=htmx.trigger == "poll") if token else None
    return {**paging(limit), "resume": resume}
