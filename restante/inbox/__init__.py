"""The inbox engine: publish, claim, settle and read events, and run their timers.

It has five layers, and each imports only those below it. Each package lists its own modules.

    leasing     Claim events under a lease, and settle them: ack, release, reject or renew.
    publishing  Validate messages, and turn them into events in their recipients' inboxes.
    reading     Show events and inboxes: pages, counts, receipts and presence.
    state       Lock events and change their state. Ordering keys and timers are here too.
    events      What an event consists of: its rows, envelope, timeline and failures.

To learn the code, read the state machine in `restante.lifecycle`, and then follow one event:

1. `publishing.publish` validates a message. `state.append` numbers its event and inserts it.
2. `leasing.claim` locks the next events, and gives each a lease and a new claim generation.
3. `leasing.settle` accepts an ack only from the generation that holds the lease (fencing).
4. If no ack arrives, `state.timers` ends the lease, and the event can be claimed again.

Steps 2 to 4 all write through `state.transitions`. The tables are in `restante.models.inbox`, the
endpoints in `blueprints.producers` and `blueprints.agents`, and the tests in `tests/restante/inbox`.

An application that shares the database can publish in its own transaction
(see docs/how-to/publish-in-a-transaction.md):

    producer = producer_of(session, "svc_…")
    publish(session, producer, [message(["agent-name"], project="p", payload={…})])

The rows are written at once, and the inbox stays locked for other publishers until the commit, so
publish last. A rollback leaves no events and sends no notifications.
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
