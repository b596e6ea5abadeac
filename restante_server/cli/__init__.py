"""The `restante` command.

Start with `main.py`, which defines the command tree. `base.py` has the command class and the
shared options, `transactions.py` opens the database, and `output.py` prints results.
"""
