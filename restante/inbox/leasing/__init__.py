"""Claim events under a lease, and settle them.

Read `claim` first, then `settle`. `exchange` runs both for a group of requests. `fence` keeps a
consumer whose lease has ended from settling. `commit` completes events for agents that read by
cursor instead of claiming.
"""
