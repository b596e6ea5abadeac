"""Database access: engines, transactions, table definitions and schema upgrades.

Read `transaction` first. It runs an operation in a transaction, retries it and calls its commit
hooks. `engine` connects to MySQL, MariaDB or SQLite, `tables` defines the schema, and `application`
lets operations join an application's own transaction. `mysql` holds optimisations for hot paths.
"""
