"""Count and list the events of inboxes, and diagnose their problems."""
