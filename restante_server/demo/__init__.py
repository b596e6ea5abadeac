"""The parts of the server that only `restante serve --demo` uses."""

TENANT = PROJECT = "demo"
