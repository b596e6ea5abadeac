"""Inspect events as an administrator.

- One event: `event_detail`, `event_timing` and `event_questions`.
- Several events: `conversations` and `event_labels`.
- `event_conditions` turns a filter into SQL, for the lists and the search.
"""
