"""Test that audit entries are stripped of secrets and fitted to their columns."""

from __future__ import annotations

import pytest

from restante.audit.entries import (
    REMOVED,
    Action,
    Actor,
    ActorKind,
    AuditContext,
    AuditOutcome,
    NewAuditEntry,
)
from restante.models.audit import AuditEntry

pytestmark = pytest.mark.quick

SECRETS = (
    ("rst_ZFq8QyH2cX1v9m3J0aVwE7", "ZFq8QyH2cX1v9m3J0aVwE7"),
    ("rstr_ZFq8QyH2cX1v9m3J0aVwE7", "ZFq8QyH2cX1v9m3J0aVwE7"),
    ("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw", "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"),
    ("eyJhbGciOiJFZERTQSJ9.eyJzdWIiOiJhIn0.c2ln", "eyJzdWIiOiJhIn0"),
    ("-----BEGIN PRIVATE KEY-----\nMC4CAQ\n-----END PRIVATE KEY-----", "MC4CAQ"),
    ('{"kty":"OKP","d": "nWGxne_9WmC6hEr0kuwsxERJxWl7Mmk"}', "nWGxne_9WmC6hEr0kuwsxERJxWl7Mmk"),
    ("Basic YWd0Xzpyc3RfeHl6", "YWd0Xzpyc3RfeHl6"),
    ("refresh_token=abcdefgh", "abcdefgh"),
)


@pytest.mark.parametrize(("text", "secret"), SECRETS)
def test_secrets_are_removed(text: str, secret: str) -> None:
    by = AuditContext(Actor(ActorKind.CLIENT, f"x {text}"), text, text)
    entry = NewAuditEntry(
        None, by, Action.TOKEN_REFUSE, f"x {text}", reason=f"it said {text} twice"
    )
    for member in (by.actor.id, by.address, by.request_id, entry.target, entry.reason):
        assert member is not None
        assert REMOVED in member
        assert secret not in member


def test_secret_at_truncation_point_is_fully_removed() -> None:
    text = "w" * 495 + " rst_ZFq8QyH2cX1v9m3J0aVwE7"
    entry = NewAuditEntry(
        None, AuditContext(Actor(ActorKind.SERVER)), Action.TOKEN_REFUSE, reason=text
    )
    assert entry.reason is not None
    assert "rst_" not in entry.reason


def test_unstorable_values_are_sanitized_and_truncated() -> None:
    by = AuditContext(Actor(ActorKind.CLIENT, " \udcff\x00ü "), "ü" * 99, "\n")
    assert (by.actor.id, by.address, by.request_id) == ("ü", "?" * 45, None)
    entry = NewAuditEntry(None, by, Action.TOKEN_REFUSE, "t" * 999, reason="w " * 999)
    assert (len(entry.target or ""), len(entry.reason or "")) == (190, 499)


def test_plain_text_is_unchanged() -> None:
    text = "Token of a disabled agent; the secret was rotated (ticket #12, agent:p1:read)"
    entry = NewAuditEntry(
        None, AuditContext(Actor(ActorKind.SERVER)), Action.TOKEN_REFUSE, reason=text
    )
    assert entry.reason == text


def test_actions_fit_their_column() -> None:
    assert all(a.isascii() and len(a) <= AuditEntry.action.type.length for a in Action)
    assert all(len(k) <= AuditEntry.actor_kind.type.length for k in ActorKind)
    assert all(len(o) <= AuditEntry.outcome.type.length for o in AuditOutcome)
