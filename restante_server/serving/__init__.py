"""The gunicorn integration behind `restante serve`.

Start with `application.py`, the entry point, and then read `worker.py`.
"""
