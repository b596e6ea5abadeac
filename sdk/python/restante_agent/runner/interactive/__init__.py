"""Connecting an interactive session of Claude Code or Codex to an inbox, and waking it for events."""
