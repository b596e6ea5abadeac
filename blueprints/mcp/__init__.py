"""The Model Context Protocol (MCP) server at `POST /mcp`.

Start with `endpoint`, which serves the methods. `messages` parses and checks JSON-RPC messages,
`auth` authenticates the caller, and `tools` holds the tools. No state is kept between requests.
"""
