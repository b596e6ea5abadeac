"""Test which scopes a token receives and which remain effective."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from restante.permissions.scopes import (
    ProjectScope,
    Scope,
    ScopeAction,
    TenantScope,
    covers,
    parse_scope,
)
from restante.permissions.token_scopes import InvalidScope, effective_scopes, scopes_for_token

pytestmark = pytest.mark.quick

SLUGS = ("a", "b", "c")
grants = st.frozensets(
    st.one_of(
        st.builds(
            ProjectScope, st.sampled_from(("*", *SLUGS, "gone")), st.sampled_from(list(ScopeAction))
        ),
        st.sampled_from(list(TenantScope)),
    ),
    max_size=12,
)


@given(grants, st.text(alphabet="agentprojc:*read claimmemory", max_size=60))
def test_a_token_never_holds_more_than_granted(granted: frozenset[Scope], asked: str) -> None:
    try:
        scopes = scopes_for_token(asked, grants=granted, slugs=SLUGS)
    except InvalidScope:
        return
    for scope in scopes:
        assert any(covers(grant, scope) for grant in granted)
        assert not isinstance(scope, ProjectScope) or scope.project in SLUGS


@given(grants)
def test_exactly_the_granted_scopes_can_be_requested(granted: frozenset[Scope]) -> None:
    everything = [ProjectScope(slug, verb) for slug in (*SLUGS, "gone") for verb in ScopeAction]
    for scope in [*everything, *TenantScope]:
        given_now = any(covers(grant, scope) for grant in granted) and (
            isinstance(scope, TenantScope) or scope.project in SLUGS
        )
        if given_now:
            assert scopes_for_token(str(scope), grants=granted, slugs=SLUGS) == [scope]
        else:
            with pytest.raises(InvalidScope):
                scopes_for_token(str(scope), grants=granted, slugs=SLUGS)


def test_duplicate_scopes_are_merged() -> None:
    granted = {ProjectScope("*", ScopeAction.READ)}
    text = "agent:a:read agent:a:read"
    assert scopes_for_token(text, grants=granted, slugs=SLUGS) == [
        ProjectScope("a", ScopeAction.READ)
    ]


def test_effective_scopes_follow_current_grants() -> None:
    token = [
        ProjectScope("a", ScopeAction.READ),
        ProjectScope("gone", ScopeAction.READ),
        TenantScope.AUDIT_READ,
    ]
    every = frozenset({ProjectScope("*", ScopeAction.READ)})
    assert effective_scopes(token, grants=every, slugs=SLUGS) == {
        ProjectScope("a", ScopeAction.READ)
    }
    assert effective_scopes(token, grants=frozenset(), slugs=SLUGS) == frozenset()
    # `*` in a token matches nothing, even with a valid signature
    assert (
        effective_scopes([ProjectScope("*", ScopeAction.READ)], grants=every, slugs=SLUGS)
        == frozenset()
    )


@pytest.mark.parametrize(
    "text",
    [
        "",
        "agent",
        "agent:a",
        "agent::read",
        "agent:a:read:x",
        "agent:ä:read",
        "agent:a b:read",
        "tenant:x:y",
        "agent:" + "a" * 65 + ":read",
        "agent:a:read\n",
        "Agent:a:read",
        "agent:a:Read",
    ],
)
def test_invalid_scope_parses_to_none(text: str) -> None:
    assert parse_scope(text) is None
