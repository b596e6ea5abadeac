"""The worker behind `Agent` and `AsyncAgent`.

Start with `loop` (claim and handle), then read `prefetch` (how many events to claim), `leases`
(renew), `settle` (ack, release, reject), `settler` (batches and retries) and `outage` (pause).
"""
