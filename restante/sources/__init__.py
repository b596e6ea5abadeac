"""Inbound webhooks: verify deliveries from providers such as GitHub, and publish them as events.

`manage` creates and changes sources. `receive` handles a delivery, with the provider's rules from
`schemes`. `counts` and `refusals` record what became of each delivery.
"""
