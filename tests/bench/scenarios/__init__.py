"""The benchmark scenarios that need the tests' fixtures. bench/README.md describes them."""
