"""Publish events: validate them, check the inboxes' capacity and append them.

Read `publish` first. `publication` defines its input and result, `prepare` builds the events,
`capacity` checks that they fit, and `append` assigns sequence numbers. `requests` serves
the publish endpoints, and `library` serves applications that publish in their own transaction.
"""
