"""Pages for scopes, members, services and callbacks."""
