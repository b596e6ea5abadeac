"""Pages for webhook callbacks."""
