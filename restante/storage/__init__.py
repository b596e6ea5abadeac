"""Database access: engines, transactions, statements and schema upgrades.

Read `transaction` first. It runs an operation in a transaction, retries it and calls its commit
hooks. The tables are defined in `restante.models`.

    Connections      engine, url, diagnostics
    Transactions     transaction, session, failures, application
    Frequent work    group_commit, delivery_session, statements, sqlite_statements, key_list
    Query helpers    clock, due, keyset, loading, lookups, numbering, pagination, prune,
                     repeated_select, search_steps, tenant_status, text
    Schema upgrades  migrate, upgrade
    Disk space       sqlite_space

`application` lets operations join an application's own transaction. `mysql` holds the code for MySQL,
MariaDB and OceanBase, including failover and the detection of lost commits.
"""
