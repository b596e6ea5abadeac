"""Validate messages, and turn them into events. Read `publish` first, and then `prepare`.

- Checks: `recipients`, `provenance` (reserved types and corrections) and `idempotency`.
- Relations to other events: `supersede`, `hops` and `follow_ups`.
- Callers beside the HTTP API: `library` for an application's transaction, and `members` for people.
"""
