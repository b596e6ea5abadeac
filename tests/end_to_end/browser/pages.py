"""List the signed-in console pages from the URL map."""

from __future__ import annotations

import re
from collections.abc import Mapping

from flask import Flask
from werkzeug.routing import Rule

from blueprints.api_common.auth import find_access
from restante.models.members import Role
from restante.permissions.roles import role_allows

NO_PAGES = frozenset({"/consent"})
"""A redirect that needs an OAuth request. See test_consent_page.py for its target."""
ORDERS = frozenset(f"/quarantine/{verb}" for verb in ("redrive", "discard"))
"""Bulk action pages, which are opened for all quarantined events."""


def build_url(rule: Rule, values: Mapping[str, str]) -> str:
    """Build the rule's URL. A KeyError names a variable that has no value."""
    return re.sub(r"<(?:[^<>]*:)?(\w+)>", lambda variable: values[variable[1]], rule.rule)


def pages_of(app: Flask, role: Role, ids: Mapping[str, str]) -> list[str]:
    """Return a role's page paths, skipping those whose URL variables are not in `ids`."""
    found = []
    for rule in app.url_map.iter_rules():
        access = find_access(app.view_functions[rule.endpoint])
        if access is None or not access.session or "GET" not in (rule.methods or ()):
            continue
        if access.permission is not None and not role_allows(role, access.permission):
            continue
        if rule.rule in NO_PAGES or not rule.arguments <= ids.keys():
            continue
        path = build_url(rule, ids)
        found.append(f"{path}?all=yes" if path in ORDERS else path)
    if "question_id" in ids and role is not Role.PLATFORM_ADMIN:
        found.append(f"/questions/{ids['question_id']}")
    return sorted(found)
