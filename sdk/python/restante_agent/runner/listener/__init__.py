"""The handlers of `restante-agent listen`, which run a program for each event."""
