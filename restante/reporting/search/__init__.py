"""Find a tenant's events and resources.

- By a filter: `event_search` lists the events, and `event_counts` counts them.
- By a text from the search box: `id_search`, `name_search` and `search_terms`.
- By their payloads: `payload_search` and `payload_query`.
"""
