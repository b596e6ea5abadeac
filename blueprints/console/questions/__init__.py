"""Pages on which people answer questions, and on which admins choose those people."""
