"""The `service` commands, which run a listener under systemd or launchd."""
