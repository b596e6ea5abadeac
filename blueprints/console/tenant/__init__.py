"""Pages for tenant settings, projects, the audit log and the platform."""
