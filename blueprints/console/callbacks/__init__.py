"""Pages for callbacks."""
