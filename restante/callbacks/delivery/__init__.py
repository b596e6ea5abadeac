"""Post an agent's events to its callback.

Read `rules` first, which says what follows from each response, and then `loop`.

1. The `dispatcher` learns which callbacks have work, and leases them (`scheduler`, `capacity`).
2. Each lease runs a `loop`, whose `exchange` claims events.
3. The `sender` posts each of these `requests` as a `signed_request`, and reads the `reply` with its
   `outcome_header`.
4. The next exchange applies the decision to the event (`settling`) and to the callback (`pacing`),
   and writes the `attempt_log`.
"""
