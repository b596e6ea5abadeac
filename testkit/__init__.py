"""Server launchers and data builders that the tests and the benchmarks share. Not in the wheel.

`servers` starts private database servers, and `serving` starts Restante. `factories` creates tenants,
agents and events, and `large_inbox` creates events in bulk.
"""
