"""Sampled inbox depths and their history, for metrics, charts and alerts.

Read `depths` first, which measures inboxes. `samples`, `inbox_history` and `tenant_history` store
the results, and `series` turns a tenant's history into chart points.
"""
