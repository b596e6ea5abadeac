"""The inbox engine: publish, claim, settle and read events, and run their timers.

An application that shares the database can publish in its own transaction
(see docs/how-to/publish-in-a-transaction.md):

    producer = producer_of(session, "svc_…")
    publish(session, producer, [message(["agent-name"], project="p", payload={…})])

The rows are written at once, and the inbox stays locked for other publishers until the commit, so
publish last. A rollback leaves no events and sends no notifications.

To learn the code, read `restante.lifecycle`, then `publishing.publish`, `leasing.claim`,
`leasing.settle` and `transitions`.
"""

from restante.inbox.events.publication import Publication, Published
from restante.inbox.publishing.library import Message, message, producer_of, publish
from restante.storage.transaction import RetryTransaction

__all__ = [
    "Message",
    "Publication",
    "Published",
    "RetryTransaction",
    "message",
    "producer_of",
    "publish",
]
