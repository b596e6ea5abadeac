"""The tamper-evident audit log.

Read `entries` first, which defines what can be recorded. `chain` appends entries to a hash chain,
`listing` reads them, and `verify` checks that none was changed or deleted.
"""
