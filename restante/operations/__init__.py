"""Tasks for the people who run an installation: restore, copy, re-encrypt, self-test and status.

The modules are mostly independent. Read `epoch` before `restore` and `copy`.
"""
