"""Adapters between Restante's events and other formats.

`cloud_events` converts to and from CloudEvents. `a2a_push` accepts Agent2Agent push notifications, and
`push_credentials` stores the credentials behind their tokens.
"""
