"""Tasks for administrators: restore, copy, re-encrypt, resend an event, self-test and status.

The modules are mostly independent. Read `epoch` before `restore` and `copy`.
"""
