"""Queries for administrators that span several features.

Each package imports only those below it, and lists its own modules.

    alerts   The rows of "Needs attention", for the overview and for notifications.
    search   Find events and resources by a filter, a name, an ID or a payload.
    inboxes  Count and list the events of inboxes, and diagnose their problems.
    events   Inspect one event or one conversation.
    stats    Sample the history for charts and metrics.

`checklist` and `used_features` tell the console what a tenant has set up. A query about one feature
belongs in that feature's package. Reading a payload is audited and applies the tenant's redaction rules.
"""
