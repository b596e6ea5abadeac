"""The caching rule for content that changes with a release, but keeps its URL."""

from __future__ import annotations

from flask import Response, request


def require_revalidation(response: Response) -> Response:
    """Make a browser check its copy before each use, and answer 304 if that copy is current.

    Otherwise a page could run the scripts of an earlier release. The ETag is a hash of the content,
    because a file's modification time can be equal in two releases, and differ between two hosts.
    """
    response.headers["Cache-Control"] = "no-cache"
    response.add_etag()
    response.make_conditional(request)
    return response
