"""Tests that need real processes: a server, workers, a browser or an installed package."""
