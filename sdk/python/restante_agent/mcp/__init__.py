"""The Model Context Protocol (MCP) server for an agent's inbox. Needs ``restante-agent[mcp]``."""
