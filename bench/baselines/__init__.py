"""Minimal implementations that the scenarios compare Restante with."""
