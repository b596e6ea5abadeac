"""The reference model: the documented behaviour of one tenant, in memory.

Each class extends the one before it: `Events`, `Inboxes`, `Coordination` and `Model`.
"""
