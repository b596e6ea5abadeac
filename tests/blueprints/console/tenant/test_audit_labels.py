"""Test the readable descriptions of audit entries."""

from __future__ import annotations

from datetime import datetime

import pytest

from blueprints.console.tenant.audit import describe_entry
from restante.audit.listing import StoredEntry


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
        ("agent.create", "a@example.com", None),
        ("agent.pause", "a_b", "a_b"),
        ("agent.pause", None, None),
    ],
)
def test_entry_description_is_readable_and_omits_target_name(
    action: str, reason: str | None, words: str | None
) -> None:
    at = datetime(2031, 5, 1)
    entry = StoredEntry("aud_1", at, "operator", None, action, "opr_1", "done", reason, None, None)
    assert describe_entry(entry, {"opr_1": "a@example.com"}) == words
