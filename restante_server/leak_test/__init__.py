"""`restante leak-test`, which checks on a disposable database that a build does not lose events.

Start with `run.py`, which lists the checks.
"""
