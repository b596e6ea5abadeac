"""Authentication: OAuth tokens, stored logins and request signatures."""
