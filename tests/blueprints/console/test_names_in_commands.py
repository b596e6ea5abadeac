"""Test that shell commands shown on pages quote untrusted names."""

from __future__ import annotations

import shlex

from tests.blueprints.console.support.browser import make_admin_with_stored_email, signed_in
from tests.support.world import World

CRAFTED = "O'Brien'; touch x; '"


def test_crafted_tenant_name_stays_one_shell_word(world: World) -> None:
    world.tenant(CRAFTED, "main")
    email = "o'brien$(id)@example.com"
    browser = signed_in(world, make_admin_with_stored_email(world, CRAFTED, email))
    browser.get("/sign-in/again")
    (command,) = [block.text for block in browser.page.all("pre") if "member link" in block.text]
    typed = command.replace("\\ ", " ")
    words = ["member", "link", "--email", email, "--tenant", CRAFTED]
    assert shlex.split(typed) == ["restante", *words]
