"""A transactional outbox: publish events in your application's own database transaction.

`enqueue` inserts a row into the table `restante_outbox`. After the commit, `restante-agent outbox
relay` publishes it. Importing this package needs neither SQLAlchemy nor a database driver.
"""

from restante_agent.outbox.writer import enqueue, enqueue_async

__all__ = ["enqueue", "enqueue_async"]
