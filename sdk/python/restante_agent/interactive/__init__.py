"""Connecting a harness, such as Claude Code or Codex, to an inbox, and waking it for events."""
