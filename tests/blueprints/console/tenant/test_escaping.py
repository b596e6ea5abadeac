"""Test that untrusted text is escaped on the tenant administration pages."""

from __future__ import annotations

from typing import Any

import pytest

from restante.accounts.services import create_service
from restante.audit.chain import record
from restante.audit.entries import Action, Actor, ActorKind, AuditContext
from restante.ids import Prefix, encode_id
from tests.blueprints.console.support.browser import Browser, make_admin_with_stored_email
from tests.blueprints.console.support.escaping import ATTACKS, skeleton
from tests.blueprints.console.support.html import Element
from tests.support.world import World


def render_tenant_pages(world: World, tenant: str, texts: list[str]) -> dict[str, Element]:
    """Create a tenant with `texts` in every untrusted field and return its pages."""
    tenant_id = world.tenant(tenant, "main")

    def fill(session: Any) -> str:
        scopes = ("tenant:audit:read",)
        created = [create_service(session, tenant_id, name=text, scopes=scopes) for text in texts]
        for text in texts:
            by = AuditContext(Actor(ActorKind.CLIENT, text), text, text)
            record(session, tenant_id, by, Action.TOKEN_REFUSE, text, reason=text)
        return encode_id(Prefix.SERVICE, created[0].id)

    service_id = world.state.database.run(fill)
    tenant_admin = make_admin_with_stored_email(world, tenant, f"<svg/onload=x>@{tenant}.example")
    browser = Browser(world)
    browser.client.environ_base["HTTP_USER_AGENT"] = texts[0]
    browser.signs_in(tenant_admin)
    seen = {}

    def see(page: str, path: str, /, **form: str) -> None:
        if form:
            browser.post(path, {"csrf": browser.token(), **form})
        else:
            browser.get(path)
        seen[page] = browser.page

    see("services", "/services")
    see("service", f"/services/{service_id}")
    see(
        "none of that name",
        "/services?name=zz%3Cb%3E" if tenant != "plain" else "/services?name=zz",
    )
    see("audit", "/audit?action=token.refuse")
    entry = browser.page.one("tbody").all("a")[0].attributes["href"]
    see("entry", entry)
    see("members", "/members")
    see("member", f"/members/{tenant_admin.public_id}")
    for number, text in enumerate(texts[:4]):
        see(f"project {number}", "/projects", slug=text)
        see(f"invite {number}", "/members/invite", email=text, role=text)
        see(f"new {number}", "/services/new", name=text, grant=text)
        see(f"set {number}", "/settings", max_pending=text, allowed_origins=text)
        see(f"change {number}", "/projects/main", on_quarantine="skip", max_hops=text)
    return seen


@pytest.mark.slow
def test_untrusted_text_is_escaped_on_tenant_pages(world: World) -> None:
    """Hostile and harmless text must produce the same elements and attributes."""
    harmless = [f"harmless {number:02}" for number in range(len(ATTACKS))]
    plain, attacked = (
        render_tenant_pages(world, "plain", harmless),
        render_tenant_pages(world, "attacked", ATTACKS),
    )
    for name, page in plain.items():
        assert skeleton(attacked[name]) == skeleton(page), name
    assert "{{7*7}}" in attacked["services"].text
    assert "</script><script>alert(1)" in attacked["audit"].text
