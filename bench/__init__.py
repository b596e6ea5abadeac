"""Performance benchmarks. See README.md in this folder."""
