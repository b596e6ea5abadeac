"""Check that templates build internal URLs with `url_for`, and name permissions that exist."""

from __future__ import annotations

import re

import pytest

from restante.permissions.roles import Permission
from tests.support.paths import ROOT
from tests.support.world import World

TEMPLATES = ROOT / "templates"
HARD_CODED_PATH = re.compile(
    r"""
    \b(?:href|src|action|formaction|hx-[\w-]+)=["']?/  # in an attribute
    | \burl=/                                          # in a meta refresh
    | (?:\{\{|\{%)[^}]*["']/[a-z]                      # in a Jinja string
    """,
    re.VERBOSE,
)
ENDPOINT = re.compile(r"'(console\.\w+\.\w+)'|url_for\('([\w.]*\w)'")


def read_templates() -> dict[str, str]:
    """Return the source of every template by its path."""
    paths = TEMPLATES.rglob("*.html")
    return {str(path.relative_to(TEMPLATES)): path.read_text() for path in paths}


@pytest.mark.parametrize(
    "source",
    [
        '<a href="/inboxes">',
        '<form action="/inboxes/{{ agent_id }}/pause">',
        '<div hx-post="/scopes/preview">',
        '<meta content="0;url=/audit">',
        "{% set url = '/inboxes/' ~ agent_id %}",
    ],
)
def test_pattern_detects_hard_coded_path(source: str) -> None:
    assert HARD_CODED_PATH.search(source)


def test_templates_have_no_hard_coded_paths() -> None:
    templates = read_templates()
    assert templates
    assert [name for name, source in templates.items() if HARD_CODED_PATH.search(source)] == []


def test_templates_name_only_existing_endpoints(world: World) -> None:
    """A wrong name in a rarely rendered branch would otherwise fail only in production."""
    endpoints = {
        match[1] or match[2]
        for source in read_templates().values()
        for match in ENDPOINT.finditer(source)
    }
    assert endpoints
    assert endpoints - world.app.view_functions.keys() == set()


def test_templates_name_only_existing_permissions() -> None:
    names = set(re.findall(r"current_user\.can\('([^']*)'", "".join(read_templates().values())))
    assert names
    assert names - set(Permission) == set()
