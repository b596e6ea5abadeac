"""Test the readable descriptions of audit entries."""

from __future__ import annotations

import pytest

from blueprints.console.tenant.audit import describe_entry
from restante.models.audit import AuditEntry


@pytest.mark.parametrize(
    ("action", "reason", "words"),
    [
        ("session.begin", "link", "Signed in with a link"),
        ("member.invite", "a@example.com, tenant_admin", "tenant admin"),
        (
            "member.update",
            "role changed from tenant_admin to member",
            "role changed from tenant admin to member",
        ),
        ("callback.challenge", "status", "The endpoint responded with a status other than 200."),
        ("agent.create", "a@example.com", None),
        ("agent.pause", "a_b", "a_b"),
        ("agent.pause", None, None),
    ],
)
def test_entry_description_is_readable_and_omits_target_name(
    action: str, reason: str | None, words: str | None
) -> None:
    entry = AuditEntry(action=action, target="opr_1", reason=reason)
    assert describe_entry(entry, {"opr_1": "a@example.com"}) == words
