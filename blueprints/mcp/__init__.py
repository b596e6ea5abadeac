"""The Model Context Protocol (MCP) server at `POST /mcp`.

Start with `endpoint`, which serves the methods. `messages` checks a request against its protocol
revision, and `tools` holds the tools. No state is kept between requests.
"""
