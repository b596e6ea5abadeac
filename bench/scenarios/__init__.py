"""One module per scenario. Each has a function `run(context) -> Outcome`."""
