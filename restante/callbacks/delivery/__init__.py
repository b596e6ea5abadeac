"""Post an agent's events to its callback.

Read `rules` first, which says what follows from each response. The `dispatcher` learns from
notifications which callbacks have work, and leases them (`scheduler`, `capacity`). Each lease runs a
`loop`, which settles and claims events in one transaction (`exchange`) and posts them (`sending`).
`pacing` decides when a callback may send, and how many requests.
"""
