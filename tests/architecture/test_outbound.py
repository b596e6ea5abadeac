"""Only `restante.egress` makes outbound connections."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from functools import cache

import pytest

from tests.architecture.sources import SERVER, dotted, files, imports, name, tree
from tests.support.paths import ROOT

EGRESS = "restante/egress/"
# Modules, including their submodules, that can open connections or resolve names.
CLIENTS = frozenset(
    {
        *("http.client", "urllib.request", "xmlrpc.client", "ftplib", "smtplib", "imaplib"),
        *("poplib", "nntplib", "telnetlib", "urllib3", "requests", "httpx", "httpx2", "httpcore"),
        *("aiohttp", "pycurl", "tornado", "twisted", "websocket", "websockets", "paramiko", "dns"),
        *("grpc", "geventhttpclient", "authlib.integrations.base_client"),
        *("authlib.integrations.flask_client", "authlib.integrations.requests_client"),
        *("authlib.integrations.httpx_client", "authlib.oauth2.client", "joserfc.jwk_client"),
        *("socket", "ssl", "socketserver", "asyncio", "gevent.socket", "gevent.ssl"),
        *("multiprocessing.connection", "logging.handlers"),
    }
)
DYNAMIC_IMPORTS = frozenset({"import_module", "__import__", "run_path", "run_module"})

# The allowed uses outside restante.egress, each with its reason.
REASONS = {
    (
        "restante_server/cli/proxy_check.py",
        "http.client",
    ): "doctor --url: the URL that the administrator passes",
    ("restante_server/cli/proxy_check.py", "urllib.request"): "the same",
    ("restante/members/oidc_client.py", "authlib.oauth2.client"): (
        "it has no transport of its own, and is given a session that calls restante.egress"
    ),
    ("restante/storage/mysql/tls.py", "ssl"): "builds a context for PyMySQL, and opens no socket",
    ("restante/storage/mysql/connector.py", "socket"): "connects to the configured database",
    ("restante/notifications/peers.py", "socket"): "datagrams between the processes of a host",
    ("restante_server/client_socket.py", "socket"): "the caller's own connection",
    (
        "restante_server/serving/stream_handoff.py",
        "gevent.socket",
    ): "the caller's own connection, once it is a stream",
    ("restante_server/serving/application.py", "socket"): "listens on IPv4 and IPv6 together",
    ("restante_server/serving/worker.py", "socket"): "options of accepted connections",
    ("restante_server/serving/connections.py", "socket"): "the caller's own connection",
    ("restante_server/cli/serve.py", "socket"): "listens, to see whether the port is free",
    ("restante_server/demo/ports.py", "socket"): "listens on the sample receiver's port",
    ("restante_server/demo/sample_process.py", "socket"): "passes that socket to the sample agents",
    ("restante_server/demo/sample_agents.py", "socket"): "accepts connections on that socket",
}


def find_network_imports(module: ast.Module) -> Iterator[tuple[str, int]]:
    """Yield each network library that a module imports, statically or dynamically."""
    names = [*imports(module)]
    names += [
        (constant.value, node.lineno)
        for node in ast.walk(module)
        if isinstance(node, ast.Call) and dotted(node.func).rpartition(".")[2] in DYNAMIC_IMPORTS
        for constant in node.args
        if isinstance(constant, ast.Constant) and isinstance(constant.value, str)
    ]
    for imported, line in names:
        for client in CLIENTS:
            if imported == client or imported.startswith(f"{client}."):
                yield client, line


@cache
def find_uses_outside_egress() -> dict[tuple[str, str], int]:
    """Map (file, library) to a line number for server modules outside `restante.egress`."""
    top = (path for path in files(".py") if path.parent == ROOT)
    return {
        (name(path), client): line
        for path in (*files(".py", *SERVER), *top)
        if not name(path).startswith(EGRESS)
        for client, line in find_network_imports(tree(path))
    }


def test_network_imports_outside_egress_are_allowlisted() -> None:
    assert not {use: line for use, line in find_uses_outside_egress().items() if use not in REASONS}


def test_allowlist_has_no_unused_entries() -> None:
    assert not REASONS.keys() - find_uses_outside_egress().keys()


def test_egress_uses_only_socket_and_ssl() -> None:
    clients = {
        client for path in files(".py", EGRESS) for client, _ in find_network_imports(tree(path))
    }
    assert clients == {"socket", "ssl"}


def test_egress_does_not_import_the_database() -> None:
    wrong = [
        f"{name(path)}:{line} {module}"
        for path in files(".py", EGRESS)
        for module, line in imports(tree(path))
        if module.partition(".")[0] in ("sqlalchemy", "pymysql", "sqlite3")
        or module.startswith("restante.storage")
    ]
    assert not wrong


@pytest.mark.parametrize(
    "planted",
    [
        "import requests",
        "import urllib.request as fetch",
        "from urllib.request import urlopen",
        "from urllib import request",
        "from http.client import HTTPSConnection",
        "from http import client",
        "import httpx2.sse",
        "def f():\n    import socket\n    socket.create_connection(('h', 443))",
        "from socket import create_connection",
        "from gevent import socket",
        "import asyncio",
        "import urllib3",
        "import smtplib",
        "from authlib.integrations.flask_client import OAuth",
        "from authlib.integrations import requests_client",
        "from importlib import import_module\nimport_module('requests')",
        "import importlib\nimportlib.import_module('urllib3.connection')",
        "__import__('http.client')",
    ],
)
def test_scanner_detects_network_imports(planted: str) -> None:
    assert list(find_network_imports(ast.parse(planted)))


@pytest.mark.parametrize("harmless", ["import urllib.parse", "from http import HTTPStatus"])
def test_scanner_ignores_harmless_imports(harmless: str) -> None:
    assert not list(find_network_imports(ast.parse(harmless)))
