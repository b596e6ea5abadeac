"""Count and list the events of inboxes, and diagnose their problems.

- What an inbox contains: `overviews`, `inbox_events` and `inbox_changes`.
- Why its events wait: `waits` and `wait_details`.
- Whether it needs attention: read `diagnosis` first. `symptoms` and `obstacles` have the rules, which
  return `findings` and read `queues`, `activity` and `refusals`. `causes` has the remedies.
- What else its page mentions: `inbox_notes`.
- What an action will do to it: `canaries` and `grant_effects`.
"""
