"""Test which projects a scope template matches and which grants it changes."""

from __future__ import annotations

from datetime import datetime

import pytest

from restante.accounts.scope_templates import ScopeTemplate, TemplateRule, rules_from_grants
from restante.permissions.scopes import Scope, ScopeAction, parse_scope

SLUGS = ["build-1", "build-2", "docs"]


def scopes(*texts: str) -> set[Scope]:
    return {scope for text in texts if (scope := parse_scope(f"agent:{text}"))}


def template(**rules: str) -> ScopeTemplate:
    """Build a template from patterns (`_` for `-`, `every` for `*`) and action initials."""
    result = [
        TemplateRule(
            "*" if name == "every" else name.replace("_", "-").replace("any", "*"),
            tuple(verb for verb in ScopeAction if verb[0] in letters),
        )
        for name, letters in rules.items()
    ]
    return ScopeTemplate(bytes(16), "t", result, "opr_x", datetime(2030, 1, 1))


@pytest.mark.parametrize(
    ("pattern", "means"),
    [
        ("*", ["*"]),
        ("docs", ["docs"]),
        ("build-*", ["build-1", "build-2"]),
        ("*-2", ["build-2"]),
        ("**", ["build-1", "build-2", "docs"]),
        ("doc", []),
        ("BUILD-*", []),
    ],
)
def test_pattern_matches_expected_projects(pattern: str, means: list[str]) -> None:
    rule = TemplateRule(pattern, (ScopeAction.READ,))
    assert [slug for slug in ("*", *SLUGS) if rule.matches(slug)] == means


def test_template_changes_only_matching_projects() -> None:
    held = scopes("build-1:read", "build-1:publish", "docs:read")
    result = template(build_any="r", build_2="m").changes("agt_1", held, SLUGS, exclusive=False)
    assert [str(change) for change in result] == [
        "-agt_1.agent:build-1:publish",
        "+agt_1.agent:build-2:memory",
        "+agt_1.agent:build-2:read",
    ]


def test_exclusive_template_revokes_other_grants() -> None:
    held = scopes("*:read", "build-1:read", "docs:read")
    result = template(build_1="r").changes("agt_1", held, SLUGS, exclusive=True)
    assert [str(change) for change in result] == ["-agt_1.agent:*:read", "-agt_1.agent:docs:read"]


def test_rule_without_actions_revokes_project_grants() -> None:
    held = scopes("docs:read", "*:read")
    (change,) = template(docs="").changes("agt_1", held, SLUGS, exclusive=False)
    assert str(change) == "-agt_1.agent:docs:read"


def test_template_from_agent_reproduces_its_grants() -> None:
    held = scopes("docs:claim", "docs:read", "*:publish")
    rules = rules_from_grants(held)
    assert [str(rule) for rule in rules] == ["*: publish", "docs: read, claim"]
    like = ScopeTemplate(bytes(16), "t", rules, "opr_x", datetime(2030, 1, 1))
    assert like.changes("agt_1", held, SLUGS, exclusive=True) == []
