"""Pages for triaging the quarantine (dead-letter queue)."""
