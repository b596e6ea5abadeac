"""`restante-agent mcp`: a proxy from an MCP client's stdio to the server's `POST /mcp`.

The tools run on the server. The proxy adds what a stock client cannot do: it signs requests, renews
leases and releases them when the client exits. Start with `proxy`.
"""
