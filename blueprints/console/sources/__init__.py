"""Pages for sources."""
