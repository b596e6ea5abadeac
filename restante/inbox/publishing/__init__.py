"""Publish events: validate them, check the inboxes' capacity and append them.

Read `publish` first. `publication` defines its input and result, and `append` assigns sequence
numbers. `library` has the helpers for applications that publish in their own transaction.
"""
