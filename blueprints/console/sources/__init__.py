"""Pages for webhook sources."""
