"""Sampled inbox depths and event counts, for metrics, charts and alerts.

`depths` measures inboxes, `arrivals` counts their new events, and `counters` buffers completions
and failures. `inbox_history` and `tenant_history` store the results in the time slots that `slots`
defines. `series` turns the history into chart points. `progress` tracks handled and missed events.
`usage` adds up the cost and tokens of a period.
"""
