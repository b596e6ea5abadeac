"""The worker behind `Agent` and `AsyncAgent`.

Start with `loop` (claim and handle), then read `prefetch` (how many events to claim), `leases`
(renew), `settle` (ack, release, reject) and `settler` (batches and retries).
"""
