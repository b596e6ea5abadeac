"""Find every form of the console from the list of routes, and fill it in."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from flask import Flask

from restante.models.members import Role
from tests.blueprints.console.support.browser import Browser
from tests.blueprints.console.support.html import Element
from tests.end_to_end.browser.pages import pages_of

INPUT = {
    "/account/notifications": {"url": "https://localhost:8443/topic"},
    "/events/new": {"recipient": "night-batch"},
    "/inboxes/<agent_id>/remove": {"typed": "invoice-reconciler"},
    "/inboxes/new": {"name": "twice", "project": "billing"},
    "/members/invite": {"email": "twice@example.com"},
    "/platform/tenants": {"name": "twice"},
    "/projects": {"slug": "twice"},
    "/questions/inboxes/new": {"name": "twice-asked"},
    "/schedules/new": {"recipient": "night-batch", "name": "twice", "payload": "Hello"},
    "/services/new": {"name": "twice-served", "grant": "agent:billing:publish"},
    "/sources/new": {"name": "twice", "recipients": "night-batch", "project": "billing"},
}
"""What the forms need in addition to their defaults, on a seeded server."""
READING_RULES = (
    "/events/payloads",
    "/events/<event_id>/payload",
    "/events/<event_id>/again",
    "/conversations",
    "/theme",
)
"""These forms only lead to a page, so each submission counts."""
_ENDING_WORDS = ("cancel", "delete", "revoke", "/end", "disable", "remove", "suspend", "sign-out")
_TEXT_TYPES = ("text", "search", "email", "url", "password")


@dataclass(frozen=True)
class Form:
    """A form that posts to the URL rule `rule`, on the page at `page`."""

    page: str
    rule: str
    action: str
    element: Element

    def read(self) -> dict[str, list[str]]:
        return read_fields(self.element)

    def has_action(self, element: Element) -> bool:
        """Return whether another form element posts to the same path."""
        path = element.attributes.get("action", "").partition("?")[0]
        return path == self.action.partition("?")[0]

    def list_text_fields(self) -> list[str]:
        """Return the names of the controls into which a member can type."""
        return [
            control.attributes["name"]
            for control in self.element
            if "name" in control.attributes
            and "readonly" not in control.attributes
            and (
                control.tag == "textarea"
                or (
                    control.tag == "input" and control.attributes.get("type", "text") in _TEXT_TYPES
                )
            )
        ]


def read_fields(form: Element) -> dict[str, list[str]]:
    """Return what a browser would submit, with the form's last button."""
    fields: dict[str, list[str]] = {}
    for control in form:
        if (name := control.attributes.get("name")) and (text := _read(control)) is not None:
            fields.setdefault(name, []).append(text)
    button = ([None, *form.all("button")])[-1]
    if button is not None and "name" in button.attributes:
        fields[button.attributes["name"]] = [button.attributes.get("value", "")]
    return fields


def _read(control: Element) -> str | None:
    if control.tag == "textarea":
        return control.raw.removeprefix("\n")
    if control.tag == "select":
        options = control.all("option", selected="") or control.all("option")
        return options[0].attributes.get("value", "") if options else None
    is_choice = control.attributes.get("type") in ("checkbox", "radio")
    if control.tag == "input" and (not is_choice or "checked" in control.attributes):
        return control.attributes.get("value", "")
    return None


def list_forms(browser: Browser, page: str) -> Iterator[Form]:
    """Open a page, and yield its forms that use POST."""
    browser.get(page)
    browser.follow()
    for element in browser.page.all("form", method="post"):
        action = element.attributes.get("action", page)
        yield Form(page, _find_rule(browser.world.app, action), action, element)


def find_forms(browser: Browser, role: Role, ids: dict[str, str], *more: str) -> list[Form]:
    """Return one form for each URL rule that a role's pages, or the pages in `more`, post to.

    The forms that end or remove something come last, because the others need it.
    """
    found: dict[str, Form] = {}
    for page in [*more, *pages_of(browser.world.app, role, ids)]:
        for form in list_forms(browser, page):
            found.setdefault(form.rule, form)
    return sorted(found.values(), key=_rank)


def _rank(form: Form) -> int:
    return max((n for n, word in enumerate(_ENDING_WORDS) if word in form.rule), default=-1)


def list_pages_with_forms(ids: dict[str, str]) -> list[str]:
    """Return the pages of a seeded server whose forms need a query or a certain state."""
    return [
        "/events/cancel?recipient=report-writer",
        f"/account?rename={ids['passkey_id']}",
        f"/callbacks/{ids['wanted']}",
        f"/callbacks/{ids['healthy_callback']}",
        f"/callbacks/{ids['failing_callback']}",
    ]


def reopen(browser: Browser, form: Form) -> Form | None:
    """Load a form's page again, and return the form as it is now, if it is still there."""
    return next((new for new in list_forms(browser, form.page) if new.rule == form.rule), None)


def fill_in(form: Form) -> dict[str, Any]:
    """Return the input that makes a form valid."""
    reason = {"audit_reason": "A reason"} if "audit_reason" in form.list_text_fields() else {}
    count = {"typed": form.read()["total"][0]} if form.rule == "/quarantine/discard" else {}
    return reason | count | INPUT.get(form.rule, {})


def _find_rule(app: Flask, action: str) -> Any:
    path = action.partition("?")[0].partition("#")[0]
    return app.url_map.bind("").match(path, method="POST", return_rule=True)[0].rule
