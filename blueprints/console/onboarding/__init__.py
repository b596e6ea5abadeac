"""Pages that take a tenant from nothing to its first completed event."""
