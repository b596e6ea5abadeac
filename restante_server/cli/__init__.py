"""The `restante` command.

Start with `main.py`, which lists the commands. `base.py` has the command class and the
shared options, `transactions.py` opens the database, and `output.py` prints results.
"""
