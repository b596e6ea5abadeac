r"""Real MCP clients for tests: Claude Code, Codex, pydantic-ai and the OpenAI Agents SDK.

To upgrade them, run these commands in this folder:

    npm install --package-lock-only --omit-lockfile-registry-resolved --save-exact PACKAGE@VERSION
    uv pip compile requirements.in --upgrade --universal --python-version 3.11 --generate-hashes \
        --no-header -o requirements.lock
"""
