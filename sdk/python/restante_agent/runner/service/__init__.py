"""Running a listener under systemd or launchd."""
