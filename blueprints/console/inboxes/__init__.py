"""Pages for inboxes, agents and events."""
