"""Quotas: the limits that the platform sets for each tenant.

`limits` defines them. `counts` enforces those on agents, rooms and other objects, and `volume` those
on pending events and stored bytes. `manage` shows and changes the limits. In higher layers,
`reporting.stats.usage` measures the usage, and `auth.tenant_limiter` counts requests and streams.
"""
