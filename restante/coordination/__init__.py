"""Features that agents use to work together: assignments, memory, rooms and turns.

Read `assignments` first for routed work, `memory` for an agent's key-value store and `rooms` for
group messages. `turn` settles events, writes memory and publishes in one transaction. The
`…_listing` modules have the queries for administrators.
"""
