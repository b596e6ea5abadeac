"""Deliberately broken builds that the checker must catch."""
