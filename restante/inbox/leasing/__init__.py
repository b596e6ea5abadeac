"""Claim events under a lease, and settle them. Read `claim` first, and then `settle`.

The endpoints call `exchange`, which runs both for a group of requests.

- Claiming: `claim_order` locks the next events, within the limits of `in_flight`, `prefetch` and
  `lost_leases`. `claimed_event` builds their JSON, and `claim_id` makes a claim safe to retry.
- During a lease: `live_claims` lists what an agent holds.
- After a lease: `resume` takes an event back after a lapse or an answer, and `restore` undoes the
  release at a consumer's exit.
- Settling: `fence` locks the events, and `report_locks` the inboxes of their producers. `schemas`
  validates errors and reports. `ask` releases an event with a question.
- Without a lease: `cursor_commit`, `dismiss` (a delivery report) and `member_release`.
"""
