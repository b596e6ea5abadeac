"""The official A2A clients, the clients of two frameworks, and an agent for them to call.

To upgrade the JavaScript client, run this command in this folder:

    npm install --package-lock-only --omit-lockfile-registry-resolved --save-exact PACKAGE@VERSION

The frameworks need different versions of a2a-sdk, so each has a lock. To upgrade one, edit NAME.in and run:

    uv pip compile NAME.in --universal --python-version 3.11 --generate-hashes --no-header -o NAME.lock
"""
