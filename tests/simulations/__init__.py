"""Programs that run random work for as long as you choose, and their short runs for CI."""
