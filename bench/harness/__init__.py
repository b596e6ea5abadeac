"""Shared building blocks for scenarios: servers, clients, load generation and metrics."""
