"""Adapters that make an agent framework's calls durable. Only the adapter imports its framework."""
