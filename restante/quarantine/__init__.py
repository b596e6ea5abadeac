"""The quarantine (dead-letter queue): list failed events, then redrive, amend or discard them.

Read `redrive` first. It has the operations on one event. `jobs` and `runner` apply them in bulk.
The same jobs cancel pending events (see `waiting_events`) and erase agents.
"""
