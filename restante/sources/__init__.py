"""Webhook sources: verify deliveries from providers such as GitHub, and publish them as events.

`manage` creates and changes sources. `schemes` verifies a request, `delivery` describes it with the
rules in `providers`, and `receive` publishes it. `counts` and `refusals` record the outcomes.
"""
