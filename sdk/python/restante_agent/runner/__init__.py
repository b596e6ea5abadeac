"""Run commands and coding agents for events, for `restante-agent`. The library never imports this."""
