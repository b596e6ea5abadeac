"""The Restante server: settings, wiring, the command line, gunicorn and background jobs."""
