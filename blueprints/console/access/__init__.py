"""Pages for scopes, members and services."""
