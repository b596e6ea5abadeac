"""Download the programs that the slower tests need, so that no test spends its timeout on a download.

Run it with `make test-tools`. Downloads go into the test cache (`RESTANTE_TEST_CACHE`, by default
`~/.cache/restante-tests`). MariaDB, Chromium, Alertmanager, jq and iproute2 are instead installed with
apt if they are missing and this runs as root. Tests that need an unavailable program are skipped with
the reason, except in CI, where that is an error.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from tests.end_to_end.acceptance import github_bodies, verifiers
from tests.simulations.chaos import clocks
from tests.support.databases import mariadb
from tests.support.programs import (
    ai_sdk,
    axe_core,
    chromium,
    conda,
    debian,
    identity_providers,
    javascript_hosts,
    langchain_clients,
    local_model,
    node_postgres,
    openapi_generator,
    seekdb,
)
from tests.support.programs.a2a_clients.install import install_javascript_client
from tests.support.programs.generated_clients import install as generators
from tests.support.programs.mcp_clients import launch
from tests.support.programs.mcp_conformance.install import install_conformance_suite
from tests.support.programs.mcp_remote import install_mcp_remote
from tests.support.programs.octokit import install_octokit
from tests.support.programs.sentry import install_sentry_for_node
from tests.support.programs.unavailable import Unavailable

PARALLEL_DOWNLOADS = 8


def ensure_program(name: str, package: str) -> None:
    """Install a Debian package if its program is missing."""
    if debian.on_path(name) is None:
        debian.install(package)


TOOLS: dict[str, Callable[[], object]] = {
    "MariaDB": mariadb.ensure,
    "seekdb": seekdb.server_command,
    "node-postgres": node_postgres.install,
    "Chromium": chromium.program,
    "jq": partial(ensure_program, "jq", "jq"),
    "iproute2": partial(ensure_program, "ip", "iproute2"),
    "nginx": debian.nginx,
    "HAProxy": debian.haproxy,
    "Caddy": debian.caddy,
    "Apache": debian.apache,
    "Tinyproxy": debian.tinyproxy,
    "promtool": debian.promtool,
    "Alertmanager": debian.alertmanager,
    "GNOME Keyring": debian.gnome_keyring,
    "systemd-analyze": debian.systemd_analyze,
    "libfaketime": clocks.install_faketime,
    "axe-core": axe_core.script,
    "oidc-provider": identity_providers.install_npm_provider,
    "oidc-provider-mock": identity_providers.install_mock_provider,
    "webhook verifiers": verifiers.install_verifiers,
    "Octokit's webhook signer": install_octokit,
    "Sentry for Node.js": install_sentry_for_node,
    "GitHub webhook examples": github_bodies.bodies,
    "Claude Code and Codex": launch.install_coding_agents,
    "mcp-remote": install_mcp_remote,
    "MCP conformance suite": install_conformance_suite,
    "A2A JavaScript client": install_javascript_client,
    "SmolLM2": local_model.install_model,
    "agent frameworks": launch.install_frameworks,
    "Vercel's AI SDK": ai_sdk.install,
    "openapi-python-client": generators.install_python_generator,
    "openapi-typescript": generators.install_typescript_generator,
    "OpenAPI Generator": openapi_generator.install_java_libraries,
    "OAuth for Go": openapi_generator.install_go_libraries,
    "LangChain's MCP adapters": langchain_clients.install_python,
    "LangChain.js": langchain_clients.install_javascript,
    "Express, Functions Framework and Jest": javascript_hosts.install_small,
    "Next.js and Wrangler": javascript_hosts.install_large,
    **{tool: partial(conda.install, tool) for tool in conda.PACKAGES},
}

OUTSIDE_CI = (
    "Alertmanager",
    "Apache",
    "GNOME Keyring",
    "gitea",
    "kube-apiserver",
    "traefik",
    "SmolLM2",
    "llama-server",
    "mysql-8.0",
    "mysql-8.4",
    "seekdb",
    "mcp-remote",
    "openapi-python-client",
    "openapi-typescript",
    "OpenAPI Generator",
    "OAuth for Go",
    "LangChain's MCP adapters",
    "LangChain.js",
    "Next.js and Wrangler",
)
"""The tools that only `--all` fetches, because their tests opt out of CI."""


def main() -> None:
    """Fetch the tools and report the ones that are unavailable."""
    names = [name for name in TOOLS if "--all" in sys.argv or name not in OUTSIDE_CI]
    with ThreadPoolExecutor(PARALLEL_DOWNLOADS) as pool:
        downloads = {name: pool.submit(TOOLS[name]) for name in names}
    unavailable = []
    for name, download in downloads.items():
        try:
            download.result()
        except Unavailable as error:
            unavailable.append(name)
            sys.stderr.write(f"{name} is unavailable: {error}\n")
    if unavailable and os.environ.get("CI"):
        sys.exit(f"CI needs every test tool, but these are unavailable: {', '.join(unavailable)}.")


if __name__ == "__main__":
    main()
