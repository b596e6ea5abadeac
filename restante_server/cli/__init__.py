"""The `restante` command.

Start with `main.py`, which defines the command tree. `base.py` has the helpers that commands share.
"""
