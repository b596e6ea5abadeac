"""Checking out GitHub pull requests, and posting results as comments."""
