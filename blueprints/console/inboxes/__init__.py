"""Pages for inboxes, agents, events, assignments and rooms."""
