"""Queries that show a tenant's inboxes, events and other data to its administrators.

The console and the admin API use these. Read `inboxes` first, then `event_detail`. `stats` samples
the history for charts and alerts.

Reading a payload, a memory value or a post is audited and applies the tenant's redaction rules.
"""
