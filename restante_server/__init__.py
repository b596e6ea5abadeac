"""The Restante server: settings, wiring, the command line, gunicorn and background jobs.

Start with `config.py` for the settings and `extensions.py` for the objects built from them.
"""
