"""Optimisations and failover for MySQL and MariaDB.

Read `statements` first. It compiles hot-path SQL once, and `protocol` sends that SQL in batches.
`failover` follows the primary of a MySQL Group Replication cluster. `commit_marks` and `rewind`
notice commits that a failover has lost.
"""
