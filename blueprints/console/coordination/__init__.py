"""Pages for assignments and rooms."""
