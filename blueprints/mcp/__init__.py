"""The Model Context Protocol (MCP) server at `POST /mcp`.

Start with `endpoint`, which serves the methods. `messages` checks a request against its protocol
revision, and `tools` holds the tools. No state is kept between requests.
"""

from flask import Blueprint, Response

from blueprints.api_common.auth import Access, requires

blueprint = Blueprint("mcp", __name__)


@blueprint.post("/mcp", strict_slashes=False)
@requires(Access())
def serve_mcp() -> Response:
    """Serve any agent or service. Each tool checks the scopes that it needs."""
    from blueprints.mcp import endpoint  # noqa: PLC0415 - It is slow, so only a server preloads it.

    return endpoint.handle_request()
