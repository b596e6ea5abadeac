"""Notify members of their open questions and of new alerts, through ntfy or Slack.

`channels` stores where a member's messages go. `items` finds what there is to report, and `history`
decides which of it is new. `messages` writes and posts a message, and `notifier` combines these steps.

The notification stream, which wakes agents, is in `restante.notifications`.
"""
