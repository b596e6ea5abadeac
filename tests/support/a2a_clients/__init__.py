"""The official A2A clients for Python and JavaScript, and an agent for them to call.

To upgrade the JavaScript client, run this command in this folder:

    npm install --package-lock-only --omit-lockfile-registry-resolved --save-exact PACKAGE@VERSION
"""
