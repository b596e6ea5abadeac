"""Restante: a durable inbox for agents that are not always online.

This package is the engine, which does not depend on Flask. Its operations take a SQLAlchemy session
and never commit. Start with `inbox` for the life of an event, and `storage` for transactions.
"""

__version__ = "0.1.0"
