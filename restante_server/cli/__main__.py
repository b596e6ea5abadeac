"""Start the `restante` command."""

from __future__ import annotations

import gc
import os
import sys
from importlib import import_module
from importlib.util import find_spec

# An application that uses only the library may well have Flask, so this checks several packages.
_SERVER_PACKAGES = (
    "flask",
    "flask_htmx",
    "flask_login",
    "flask_migrate",
    "authlib",
    "gevent",
    "gunicorn",
    "http_message_signatures",
    "pydantic_settings",
)


def main() -> None:
    """Run the command, or exit with one line if the `server` extra is not installed."""
    if missing := [name for name in _SERVER_PACKAGES if find_spec(name) is None]:
        sys.exit(
            f"The restante command needs the server extra ({missing[0]} is missing). "
            'Run pip install "restante[server]" in this environment.'
        )
    # This would belong to another application. `serve` and `maintain` choose their own folder.
    os.environ.pop("PROMETHEUS_MULTIPROC_DIR", None)
    # Imported objects live until exit. Hiding them from the garbage collector cuts start-up by 40%.
    gc.disable()
    cli = import_module("restante_server.cli.main")
    if len(sys.argv) > 1:
        cli.main.commands.get(sys.argv[1])  # This imports the subcommand.
    gc.freeze()
    gc.enable()
    cli.main()


if __name__ == "__main__":
    main()
