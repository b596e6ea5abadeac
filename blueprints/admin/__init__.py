"""The API for administering a tenant, under `/api/v1/admin`.

Read `blueprint` first, for the access rules, and then `agents` as a typical module. Importing the
modules registers their routes. A view's function name is its OpenAPI operation ID, and a model's
name and docstring appear in the OpenAPI document.
"""

from blueprints.admin import (  # noqa: F401 - The import registers their routes.
    agents,
    audit,
    callbacks,
    credentials,
    events,
    jobs,
    projects,
    quarantine,
    services,
    sources,
    tenant,
)
from blueprints.admin.blueprint import admin

__all__ = ["admin"]
