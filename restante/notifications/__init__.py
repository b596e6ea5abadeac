"""Notifications that wake long polls and notification (SSE) streams when events become claimable.

Read `notify` first, then `hub`. A notification reaches the hub of its own process after the commit,
other processes on the same host through `peers`, and other hosts through the table that `tailer`
polls. Delivery is best effort, so a periodic sweep finds any events that were missed.

`registry` lists the open streams of all processes. `presence` records when agents were last seen.
"""
