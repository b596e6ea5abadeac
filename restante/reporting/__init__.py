"""Queries for administrators that span several features: inboxes, events, search and alerts.

A query about one feature belongs in that feature's package. Read `inboxes` first, then
`event_detail`. `stats` samples the history for charts and metrics.

Reading a payload is audited and applies the tenant's redaction rules.
"""
