"""A reason is optional only for a tenant's only member."""

from __future__ import annotations

import pytest

from blueprints.console.common.forms import NO_REASON
from tests.blueprints.console.support.browser import add_colleague, audit_entries, signed_in
from tests.blueprints.console.support.pages import REDRIVE
from tests.blueprints.support.events import quarantine_events
from tests.support.world import Caller, World


@pytest.mark.parametrize("is_alone", [True, False])
def test_only_member_needs_no_reason(
    world: World, alice: Caller, bob: Caller, *, is_alone: bool
) -> None:
    quarantine_events(alice, bob, "broken")
    browser = signed_in(world)
    if not is_alone:
        add_colleague(world)
    browser.get(f"{REDRIVE}?all=yes")
    assert (
        "required" not in browser.page.one("textarea", id="audit_reason").attributes
    ) is is_alone
    browser.send(REDRIVE, audit_reason="")
    assert any(NO_REASON in (entry.reason or "") for entry in audit_entries(world)) is is_alone
