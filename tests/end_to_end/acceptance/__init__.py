"""End-to-end tests that run real Restante processes and kill them."""
