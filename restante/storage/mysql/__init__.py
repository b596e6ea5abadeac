"""Optimisations and failover for MySQL and MariaDB.

Read `statements` first. It compiles hot-path SQL once, and `protocol` sends that SQL in batches.
`group_commit` lets concurrent requests share a COMMIT. `failover` follows the primary of a MySQL
Group Replication cluster.
"""
