"""The worker behind `Agent` and `AsyncAgent`.

Start with `loop` (claim and handle), then read `leases` (renew) and `settle` (ack, release, reject).
"""
