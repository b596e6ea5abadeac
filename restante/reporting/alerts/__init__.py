"""The rows of "Needs attention"."""
