"""Show members how a callback is doing (`health`, `attempts`), and let them test it (`manual`)."""
