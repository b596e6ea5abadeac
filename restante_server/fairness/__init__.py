"""Share a process's requests, memory and database connections fairly between tenants.

Start reading at `scheduler`.
See docs/explanation/decisions.md#give-each-tenant-a-share-of-requests.
"""
