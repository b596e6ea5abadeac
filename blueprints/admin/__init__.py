"""The API for administering a tenant. Importing the modules registers their routes."""

from blueprints.admin import (
    agents,
    assignments,
    audit,
    callbacks,
    credentials,
    events,
    jobs,
    projects,
    quarantine,
    services,
    tenant,
)
from blueprints.admin.blueprint import admin

__all__ = [
    "admin",
    "agents",
    "assignments",
    "audit",
    "callbacks",
    "credentials",
    "events",
    "jobs",
    "projects",
    "quarantine",
    "services",
    "tenant",
]
