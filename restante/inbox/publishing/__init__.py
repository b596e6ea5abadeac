"""Publish events: validate them, check the inboxes' capacity and append them.

Read `publish` first. `publication` defines its input and result, `prepare` builds the events and
`append` assigns sequence numbers. `requests` serves the publish endpoints, and `library` has the
helpers for applications that publish in their own transaction.
"""
