"""Tests of the benchmark code that need no servers."""
