"""`listen --on-result` and `--confirm`, which deliver a result before the event completes."""
