"""Count and list the events of inboxes, and diagnose their problems.

- What an inbox contains: `overviews`, `inbox_events` and `inbox_changes`.
- Why its events wait: `reasons` has every reason. `waits` and `wait_details` apply them to events.
- Whether it needs attention: read `diagnosis` first. `symptoms` and `obstacles` have the rules, which
  read `backlogs` and `refusals`, and return `findings`. `urgency` decides when members are notified.
- What the overview lists: `waiting_work`.
- What else its page mentions: `inbox_notes`.
- What an action will do to it: `canaries` and `grant_effects`.
"""
