"""Private helpers that the other packages share."""
