"""Read the request of a list whose search takes several steps.

If no index covers a list's filter, one request examines only some of the rows (see
`restante.storage.search_steps`). Its response has a token, which holds the matches so far and the
position. The list's URL takes that token in the parameter `progress`, in three kinds of request:

    A link   Without JavaScript, the user follows it. The server takes the next step, and returns
             the whole page.
    A step   `static/js/search-steps.js` requests the same link, with the header
             `HX-Trigger: search-step`. The server takes the next step, and returns only the parts
             of the page that can change, which `layout/search_step.html` lists.
    A poll   A live page refreshes itself, with the header `HX-Trigger: poll`. The server checks the
             known matches again, and looks for new rows.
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
    """Return the keyword arguments for a search function, from the request's query string.

    They select a page of at most `limit` rows. `resume` continues the search for that page's rows,
    and is None in the first request.
    """
    token = request.args.get(PROGRESS_FIELD)
    resume = Resume(token, is_poll=htmx.trigger == "poll") if token else None
    return {**paging(limit), "resume": resume}
