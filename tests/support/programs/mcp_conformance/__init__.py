"""The official MCP conformance suite and TypeScript client, with the Node.js 22 that they need.

To upgrade a package, run this command in this folder:

    npm install --package-lock-only --omit-lockfile-registry-resolved --save-exact PACKAGE@VERSION
"""
