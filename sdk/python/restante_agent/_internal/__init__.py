"""Private helpers that the other packages share. They import only `restante_agent.errors`."""
