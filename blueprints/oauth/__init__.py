"""The OAuth 2.0 endpoints, built on authlib.

Start with `server`, which connects authlib to Restante's transactions and errors. `token` and
`authorization_code` implement the grants, and `clients` authenticates the callers.
"""

from __future__ import annotations

import logging

from flask import Flask

from blueprints.oauth import device, discovery, registration, revocation, token
from blueprints.oauth.server import server


def install(app: Flask) -> None:
    """Register the OAuth endpoints."""
    # At DEBUG level, authlib logs complete tokens.
    logging.getLogger("authlib").setLevel(logging.INFO)
    server.init_app(app)
    for module in (token, device, revocation, registration, discovery):
        app.register_blueprint(module.blueprint)
