"""Optimisations and failover for MySQL and MariaDB.

`rendering` writes the SQL of compiled statements, and `batch` sends that SQL to the server.
`failover` follows the primary of a MySQL Group Replication cluster. `commit_marks` and `lost_commits`
notice commits that a failover has lost. `row_locks` tests that a server really locks rows, and
`oceanbase` holds what is different on OceanBase.
"""
