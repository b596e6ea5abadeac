"""Webhook callbacks, with which the server posts an agent's events to a URL.

Read `callbacks` first for the statuses. `registration` takes a callback up to its approval,
`delivery` posts its events, and `monitoring` reports on it. They share the modules in this folder.

Webhook sources are in `restante.sources`.
"""
