"""Simulate members' browsers."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlsplit
from uuid import uuid4

from flask.testing import FlaskClient
from sqlalchemy import select, update
from werkzeug.test import TestResponse

from restante.members.accounts import create_member, get_member
from restante.members.links import create_link
from restante.models.audit import AuditEntry
from restante.models.members import LinkPurpose, Member, Role
from tests.blueprints.console.support.html import Element, parse
from tests.support.cookies import get_cookie_name
from tests.support.world import World

SESSION = "restante-session-8000"
"""The session cookie of a server with the default public URL."""


@dataclass
class Browser:
    """A browser with its own cookies, IP address and current page."""

    world: World
    address: str = "192.0.2.9"
    client: FlaskClient = field(init=False)
    answer: TestResponse = field(init=False)
    last_form: dict[str, str] = field(init=False)

    def __post_init__(self) -> None:
        self.client = self.world.app.test_client()

    @property
    def page(self) -> Element:
        """The current page. A browser does not show the body of a redirect."""
        return parse("" if self.answer.status_code == 303 else self.answer.text)

    @property
    def heading(self) -> str:
        return self.page.one("h1").text

    @property
    def host(self) -> str:
        return urlsplit(self.world.state.settings.public_url).hostname or ""

    @property
    def session_cookie(self) -> str:
        return get_cookie_name(self.world.state.settings.public_url)

    def ask(self, method: str, path: str, **kwargs: Any) -> TestResponse:
        """Send a request and make its response the current page. Redirects are not followed."""
        kwargs.setdefault("base_url", self.world.state.settings.public_url)
        kwargs.setdefault("environ_base", {"REMOTE_ADDR": self.address})
        self.answer = self.client.open(path, method=method, **kwargs)
        return self.answer

    def get(self, path: str, **kwargs: Any) -> TestResponse:
        return self.ask("GET", path, **kwargs)

    def post(self, path: str, data: dict[str, str] | None = None, **kwargs: Any) -> TestResponse:
        self.last_form = data or {}
        return self.ask("POST", path, data=self.last_form, **kwargs)

    def send(self, action: str, index: int = 0, **typed: str) -> TestResponse:
        """Fill in the form of the page that has this action, and send it."""
        url = self.page.find_form(action, index).attributes["action"]
        return self.post(url, {**self.page.form(action, index), **typed})

    def follow(self) -> TestResponse:
        """Follow the current response's redirect, if it has one."""
        location = self.answer.headers.get("Location")
        if self.answer.status_code == 307:
            return self.post(self.answer.location, self.last_form)
        return self.answer if location is None else self.get(location)

    def submit(self, action: str, **typed: str) -> TestResponse:
        """Send a form of the page, and follow its redirect."""
        self.send(action, 0, **typed)
        return self.follow()

    def token(self) -> str:
        """Return the session's CSRF token."""
        return parse(self.get("/account").text).form("/sign-out")["csrf"]

    def open_form(self, page: str) -> dict[str, str]:
        """Open a page, and return the CSRF token and the shown values that its forms carry."""
        fields = {"csrf": self.token()}
        self.get(page)
        if shown := self.page.all("input", name="shown_values"):
            fields["shown_values"] = shown[0].attributes["value"]
        return fields

    def cookie(self, name: str = SESSION) -> str | None:
        found = self.client.get_cookie(name, domain=self.host)
        return None if found is None else found.value

    def signs_in(self, who: Member, purpose: LinkPurpose = LinkPurpose.SIGN_IN) -> TestResponse:
        """Sign in with a new one-time link."""
        secret = self.world.state.database.run(lambda s: create_link(s, who, purpose))
        assert self.get(f"/sign-in/{secret}").status_code == 200
        data = {"csrf": self.page.one("input", name="csrf").attributes["value"]}
        return self.post(f"/sign-in/{secret}", data)


def make_member(
    world: World,
    tenant: str | None = "acme",
    role: Role = Role.OPERATOR,
    email: str = "ops@example.com",
) -> Member:
    """Invite a member to a tenant, or to the platform if `tenant` is None."""
    tenant_id = None if tenant is None else world.tenants[tenant]
    return world.state.database.run(lambda s: create_member(s, tenant_id, email=email, role=role))


def make_admin_with_stored_email(world: World, tenant: str, email: str) -> Member:
    """Create an admin with an address that only an earlier version may have accepted."""
    member = make_member(world, tenant, Role.TENANT_ADMIN, "stored@example.com")
    statement = update(Member).filter_by(member_id=member.id).values(email=email)
    world.state.database.run(lambda s: s.execute(statement))
    return world.state.database.run(lambda s: get_member(s, member.id))


def signed_in(world: World, who: Member | None = None, **kwargs: Any) -> Browser:
    """A browser in which a member is signed in."""
    browser = Browser(world)
    assert browser.signs_in(who or make_member(world, **kwargs)).status_code == 303
    return browser


def add_colleague(world: World) -> None:
    """Give the tenant a second member, so that forms require a reason."""
    make_member(world, email="colleague@example.com")


def audit_entries(world: World) -> list[Any]:
    """Return all audit entries, oldest first."""
    return list(
        world.state.database.run(
            lambda s: s.execute(select(AuditEntry.__table__).order_by(AuditEntry.at)).all()
        )
    )


def actions(world: World) -> list[tuple[str, str]]:
    """Return the action and outcome of every audit entry."""
    return [(entry.action, entry.outcome) for entry in audit_entries(world)]


def reauthenticate(browser: Browser, operator: Member) -> None:
    """Confirm with a new link on the page that the browser was sent to, and follow the redirect."""
    browser.follow()
    link = browser.world.state.database.run(lambda s: create_link(s, operator, LinkPurpose.SIGN_IN))
    browser.send("/sign-in/again", link=str(link))
    assert browser.answer.status_code in (303, 307)
    browser.follow()


def visit(world: World, path: str, tenant: str = "acme") -> Browser:
    browser = signed_in(world, tenant=tenant, email=f"{uuid4().hex}@example.com")
    assert browser.get(path).status_code == 200
    return browser
