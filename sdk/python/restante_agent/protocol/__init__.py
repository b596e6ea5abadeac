"""The HTTP protocol. Only `transport` performs I/O; the other modules describe it as values."""
