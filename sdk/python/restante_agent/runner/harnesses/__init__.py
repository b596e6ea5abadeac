"""`listen --harness`, which runs Claude Code or Codex for each event."""
