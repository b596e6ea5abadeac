"""Webhook callbacks: register, verify and approve callbacks, and deliver signed requests to them.

Read `callbacks` first for the model and its states. An agent registers a callback (`registration`),
its receiver passes a challenge (`challenge`, `challenger`), and an administrator approves it
(`approval`). The `relay` then leases the callback (`scheduler`), claims events and posts them
(`delivery`, `signing`), and records the results (`outcomes`, `attempts`, `circuit_breaker`).
`window` decides how many requests are open at once, and `open_requests` keeps their leases.
`bad_events` decides whether a failure counts against the event or the endpoint.

Members check a callback with `health` and `diagnostics`, and act on it with `manual`.
Webhook sources are in `restante.sources`.
"""
