"""Show events and inboxes. A read may run an inbox's due timers first, so it is above `state`.

- For an agent: `summary` says whether there is work to claim, `read` returns events, and
  `event_counts` counts them by status.
- For a model: `unfinished` lists the open events, `background` has the facts about a claimed one,
  and `questions` those about a question that it has asked.
- For a producer: `receipts`, `presence` and `directory`.
- For an operator: `event_chain` and `readiness`.
"""
