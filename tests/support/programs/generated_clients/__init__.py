r"""Clients that openapi-python-client and openapi-typescript generate from the OpenAPI document.

To upgrade the generators, run these commands in this folder:

    npm install --package-lock-only --omit-lockfile-registry-resolved --save-exact PACKAGE@VERSION
    uv pip compile requirements.in --upgrade --universal --python-version 3.11 --generate-hashes \
        --no-header -o requirements.lock
"""
