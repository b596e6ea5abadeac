"""Install and run the real programs that tests use, such as Chromium, Gitea and MCP clients."""
