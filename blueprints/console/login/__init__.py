"""Sign-in, re-authentication (sudo mode) and device approval pages."""
