"""Lock events and change their state. Read `transitions` first, because all changes go through it.

The lock order is inboxes (`append`), ordering keys (`ordering`), and then events (`locks`).

- New events: `capacity` checks that they fit, and `append` numbers and inserts them.
- Changes that time causes: `timers`, and `retention`, which moves old events to the archive.
- Changes that someone requests: `cancel`, `deliver_now` and `offboarding`.
- Consequences of a change: `reports` tells the producer, `awaited_events` lets a request wait for
  the outcome, `saved_questions` gives an answer to the event that asked, and `outages` records that
  an agent cannot work.
"""
