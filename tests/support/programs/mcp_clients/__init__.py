r"""Real MCP clients for tests, and the frameworks that the documentation's guides use.

To upgrade Claude Code or Codex, run this command in this folder:

    npm install --package-lock-only --omit-lockfile-registry-resolved --save-exact PACKAGE@VERSION

To upgrade the Python packages, run this command in the repository's root folder:

    uv pip compile tests/support/programs/mcp_clients/requirements.in sdk/python/pyproject.toml \
        --upgrade --universal --python-version 3.11 --generate-hashes --no-header \
        -o tests/support/programs/mcp_clients/requirements.lock
"""
