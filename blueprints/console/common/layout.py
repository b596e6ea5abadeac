"""The layout around console pages: navigation, badges and the color theme."""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any

from flask import Blueprint, g, redirect, request, url_for
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.api_common.call import request_id
from blueprints.console.common import cookies, responses
from blueprints.console.common.guard import permission_required
from blueprints.console.common.return_link import find_return_url
from blueprints.console.common.search_steps import is_search_step
from blueprints.console.common.user import current_user, is_local_demo
from blueprints.console.login.passkey_forms import needs_passkey
from restante.callbacks.callbacks import COUNT_CAP as APPROVAL_COUNT_CAP
from restante.callbacks.callbacks import count_callbacks
from restante.coordination.assignment_listing import COUNT_CAP as UNROUTABLE_COUNT_CAP
from restante.coordination.assignment_listing import count_unroutable
from restante.models.members import LoginMethod
from restante.permissions.roles import Permission
from restante.quarantine.listing import COUNT_CAP, count_quarantined
from restante.questions.listing import COUNT_CAP as QUESTION_COUNT_CAP
from restante.questions.listing import count_open
from restante.reporting.used_features import list_unused_features
from restante.storage.clock import database_now
from restante_server.extensions import app_state, db, htmx

blueprint = Blueprint("layout", __name__)

_THEME_COOKIE_LIFETIME = timedelta(days=365)


@dataclass(frozen=True, slots=True)
class NavItem:
    """A navigation link, shown to members who have the permission."""

    name: str
    """The name of the blueprint whose `index` view the link opens."""
    title: str
    permission: Permission
    key: str = ""
    """The keyboard shortcut that follows `g`."""
    icon: str = ""
    """The icon, if it is not named like the item."""

    @property
    def path(self) -> str:
        """The URL of the page."""
        return url_for(f"console.{self.name}.index")


@dataclass(frozen=True, slots=True)
class Badge:
    """The number of things that need attention, shown next to a navigation link."""

    count: int
    cap: int
    noun: str


NAV_ITEMS = (
    NavItem("overview", "Overview", Permission.EVENTS_READ, key="o"),
    NavItem("inboxes", "Agents", Permission.EVENTS_READ, key="i"),
    NavItem("events", "Events", Permission.EVENTS_READ, key="e"),
    NavItem("quarantine", "Quarantine", Permission.QUARANTINE_READ, key="q"),
    NavItem("questions", "Questions", Permission.QUESTIONS_ANSWER),
    NavItem("schedules", "Schedules", Permission.SCHEDULES_READ, icon="clock"),
    NavItem("sources", "Webhook sources", Permission.SOURCES_READ),
    NavItem("callbacks", "Webhook callbacks", Permission.CALLBACKS_READ, key="c"),
    NavItem("scopes", "Scopes", Permission.AGENTS_READ, key="s"),
    NavItem("assignments", "Assignments", Permission.EVENTS_READ, key="a"),
    NavItem("rooms", "Rooms", Permission.EVENTS_READ, key="r"),
    NavItem("platform", "Platform", Permission.TENANTS_READ),
)
SETTINGS_TABS = (
    NavItem("settings", "General", Permission.SETTINGS_WRITE),
    NavItem("projects", "Projects", Permission.AGENTS_READ),
    NavItem("services", "Services", Permission.AGENTS_READ),
    NavItem("members", "Members", Permission.MEMBERS_READ),
    NavItem("audit", "Audit log", Permission.AUDIT_READ),
)
"""The tenant's pages. The sidebar's Settings link opens the first that the member may see."""
_SECTIONS = {
    "callback_attempts": "callbacks",
    "bulk_cancel": "events",
    "conversations": "events",
    "event_list": "events",
    "test_event": "events",
    "agent": "inboxes",
    "device": "inboxes",
    "erasure": "inboxes",
    "leases": "inboxes",
    "new_agent": "inboxes",
    "amend": "quarantine",
    "jobs": "quarantine",
    "redrive": "quarantine",
    "question_inboxes": "questions",
}
"""The navigation item that a blueprint's pages highlight, if it is not named like the blueprint."""


def build_template_context() -> dict[str, Any]:
    """Return the variables of every console template. A view's own variables take precedence."""
    context: dict[str, Any] = {
        "request_id": request_id(request),
        "theme": cookies.find_theme(),
        "error": None,
        "field": None,
        "errors": {},
        "is_trial": app_state().egress.is_trial,
    }
    if not current_user.is_authenticated:
        return context
    name = str(g.get("resumed_blueprint", request.blueprint)).removeprefix("console.")
    current_url = _current_url()
    return {
        **context,
        **(_load_layout(db.session()) if db.session().in_transaction() else {}),
        "csrf": cookies.csrf_token(cookies.read_cookie(cookies.SESSION_COOKIE) or ""),
        **_build_navigation(),
        "section": _SECTIONS.get(name, name),
        "current_url": current_url,
        "return_url": find_return_url(),
        "poll_url": current_url,
        "is_first_page": "page" not in request.values,
        "is_search_step": is_search_step(),
    }


def _build_navigation() -> dict[str, list[NavItem]]:
    """Return the sidebar's links and the tabs of Settings that the member may open."""
    items = [item for item in NAV_ITEMS if current_user.can(item.permission)]
    tabs = [tab for tab in SETTINGS_TABS if current_user.can(tab.permission)]
    if tabs:
        items.append(replace(tabs[0], title="Settings", icon="settings"))
    return {"nav_items": items, "settings_tabs": tabs}


def _load_layout(session: Session) -> dict[str, Any]:
    """Query what the sidebar and the banners show. A view that has the badges sets `g.badges`."""
    if is_search_step():
        return {"badges": {}, "now": database_now(session)}
    return {
        **(g.pop("badges", None) or load_badges(session)),
        "suggests_passkey": _should_suggest_passkey(session),
        "now": database_now(session),
    }


def _should_suggest_passkey(session: Session) -> bool:
    """Return whether the member has no passkey, and can still create one without a new link."""
    return (
        current_user.method is LoginMethod.LINK
        and current_user.in_sudo_mode
        and not is_local_demo()
        and needs_passkey(session, current_user.member)
    )


def _current_url() -> str:
    """Return the page's URL. After a POST, return the URL of the page that held the form."""
    if request.method == "GET":
        return responses.requested_url()
    return responses.nearest_page(max_length=responses.MAX_URL_LENGTH)


def load_badges(session: Session) -> dict[str, Any]:
    """Return the template variables of the badges that the member may see."""
    badges = {}
    if current_user.can(Permission.QUESTIONS_ANSWER):
        questions = count_open(session, current_user.member)
        badges["questions"] = Badge(questions, QUESTION_COUNT_CAP, "open")
    if not current_user.can(Permission.EVENTS_READ):
        return {"badges": badges, "quarantined_count": 0, "quarantined_capped": False}
    admin = current_user.admin
    quarantined = count_quarantined(session, admin)
    can_approve = current_user.can(Permission.CALLBACKS_WRITE)
    to_approve = count_callbacks(session, admin) if can_approve else 0
    unroutable = count_unroutable(session, admin)
    return {
        "badges": {
            "quarantine": Badge(quarantined, COUNT_CAP, "event" if quarantined == 1 else "events"),
            **badges,
            "callbacks": Badge(to_approve, APPROVAL_COUNT_CAP, "pending approval"),
            "assignments": Badge(unroutable, UNROUTABLE_COUNT_CAP, "unroutable"),
        },
        "quarantined_count": min(quarantined, COUNT_CAP),
        "quarantined_capped": quarantined > COUNT_CAP,
        "unused_features": list_unused_features(session, admin.tenant_id),
    }


@blueprint.post("/theme")
@permission_required(None, is_repeatable=True)
def set_theme(session: Session) -> Response:
    """Set or clear the theme cookie. Return 204 if the page has already changed its colors."""
    back = responses.safe_next_url(request.form.get("next"), max_length=responses.MAX_URL_LENGTH)
    response = Response(status=204) if htmx else redirect(back or responses.home_url(), 303)
    theme = request.form.get("theme", "")
    if theme in cookies.THEMES:
        cookies.set_cookie(response, cookies.THEME_COOKIE, theme, max_age=_THEME_COOKIE_LIFETIME)
    else:
        cookies.delete_cookie(response, cookies.THEME_COOKIE)
    return response
