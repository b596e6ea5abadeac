"""What stands around every page of a tenant: where one is, where one may go, what someone must act on."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from flask import Blueprint, Response, request

from blueprints.console.guard import LIVE_HEADER, audit_origin, permission_required
from blueprints.console.responses import (
    HOME,
    MAX_URL_LENGTH,
    NEXT_FIELD,
    SESSION_COOKIE,
    THEME_COOKIE,
    THEMES,
    delete_cookie,
    nearest_page,
    no_content,
    read_cookie,
    redirect,
    render,
    safe_next_url,
    set_cookie,
)
from restante.coordination.assignment_list import COUNTED as UNROUTABLE_COUNT_CAP
from restante.coordination.assignment_list import count_unroutable
from restante.identity.administrators import Administrator
from restante.identity.roles import Right, may
from restante.identity.sessions import SignedIn
from restante.inbox.fire import fire
from restante.inbox.triage.listing import count_quarantined
from restante.storage.clock import database_now
from restante.storage.transaction import Session
from restante.webhooks.reviewing import COUNTED as APPROVAL_COUNT_CAP
from restante.webhooks.reviewing import count_callbacks

blueprint = Blueprint("layout", __name__)

BADGE_COUNT_CAP = 1_000
"""The frame of a page counts what lies in quarantine to here; the overview counts on."""
_THEME_COOKIE_LIFETIME = timedelta(days=365)


@dataclass(frozen=True, slots=True)
class NavItem:
    """An entry of the rail, for who has the right."""

    name: str
    title: str
    path: str
    icon: str
    right: Right
    key: str = ""
    """What goes there after `g`."""
    group: str = ""
    """Under which heading of the rail."""


@dataclass(frozen=True, slots=True)
class Badge:
    """What stands beside an entry of the rail: so many that someone must act on, of `what`."""

    count: int
    most: int
    what: str


NAV_ITEMS = (
    NavItem("overview", "Overview", "/overview", "overview", Right.EVENTS_READ, key="o"),
    NavItem("inboxes", "Inboxes", "/inboxes", "inboxes", Right.EVENTS_READ, key="i"),
    NavItem("events", "Events", "/events", "events", Right.EVENTS_READ, key="e"),
    NavItem(
        "quarantine", "Quarantine", "/quarantine", "quarantine", Right.QUARANTINE_READ, key="q"
    ),
    NavItem("callbacks", "Callbacks", "/callbacks", "callbacks", Right.CALLBACKS_READ, key="c"),
    NavItem("scopes", "Scopes", "/scopes", "scopes", Right.AGENTS_READ, key="s"),
    NavItem(
        "assignments", "Assignments", "/assignments", "assignments", Right.EVENTS_READ, key="a"
    ),
    NavItem("rooms", "Rooms", "/rooms", "rooms", Right.EVENTS_READ, key="r"),
    NavItem("device", "Device login", "/device", "device", Right.DEVICES_APPROVE),
    NavItem("projects", "Projects", "/projects", "projects", Right.AGENTS_READ, group="Tenant"),
    NavItem("services", "Services", "/services", "services", Right.AGENTS_READ, group="Tenant"),
    NavItem("members", "Members", "/members", "members", Right.OPERATORS_READ, group="Tenant"),
    NavItem("settings", "Settings", "/settings", "settings", Right.SETTINGS_WRITE, group="Tenant"),
    NavItem("audit", "Audit", "/audit", "audit", Right.AUDIT_READ, group="Tenant"),
    NavItem(
        "platform", "Platform", "/platform", "platform", Right.TENANTS_READ, group="This server"
    ),
)


def render_page(
    template: str,
    session: Session,
    who: SignedIn,
    *,
    here: str,
    status: int = 200,
    acting: Mapping[str, Any] | None = None,
    **shown: Any,
) -> Response:
    """The answer with a page in its shell; `here`: which entry of the rail it belongs to.

    `acting`: what `to_act_on` has told a page that wanted to know it itself.
    """
    return render(
        template,
        status,
        signed_in=who,
        cookie=read_cookie(request, SESSION_COOKIE),
        here=here,
        places=[place for place in NAV_ITEMS if may(who.operator.role, place.right)],
        **(load_badges(session, who, BADGE_COUNT_CAP) if acting is None else acting),
        asked_anew=request.method == "GET",
        now=database_now(session),
        address=_current_url(),
        **shown,
    )


def _current_url() -> str:
    """Of this page, or, where a form was answered, of one that belongs to it and can be got."""
    if request.method == "GET":
        return request.full_path.removesuffix("?")
    return nearest_page(request, most=MAX_URL_LENGTH)


def load_badges(session: Session, who: SignedIn, most: int) -> dict[str, Any]:
    """What somebody of the tenant should see to, counted to `most`; who is the platform's sees to nothing."""
    if not may(who.operator.role, Right.EVENTS_READ):
        return {
            "numbers": {},
            "waiting": 0,
            "waiting_capped": False,
            "fire": None,
            "may_search": False,
        }
    admin = administrator(who)
    burning = fire(session, admin, most=most)
    # what one cause has too many of, all have
    whole = burning is None or burning.count <= most
    held = count_quarantined(session, admin, most=most) if whole else most + 1
    decides = may(who.operator.role, Right.CALLBACKS_WRITE)
    to_approve = count_callbacks(session, admin) if decides else 0
    return {
        "numbers": {
            "quarantine": Badge(held, most, "events"),
            "callbacks": Badge(to_approve, APPROVAL_COUNT_CAP, "to approve"),
            "assignments": Badge(
                count_unroutable(session, admin), UNROUTABLE_COUNT_CAP, "that nobody has"
            ),
        },
        "waiting": min(held, most),
        "waiting_capped": held > most,
        "fire": burning,
        "may_search": True,
    }


def administrator(who: SignedIn) -> Administrator:
    """Who is signed in, as the verbs want him."""
    return Administrator.of_operator(who.operator, audit_origin(request, who), anew=who.recent)


@blueprint.post("/theme")
@permission_required()
def set_theme(session: Session, who: SignedIn) -> Response:
    """Set it, or give it up, and go back to where one was; a page that set its own colours stays (204)."""
    there = safe_next_url(request.form.get(NEXT_FIELD), most=MAX_URL_LENGTH)
    answer = no_content() if LIVE_HEADER in request.headers else redirect(there or HOME)
    wanted = request.form.get("theme", "")
    if wanted in THEMES:
        set_cookie(answer, THEME_COOKIE, wanted, life=_THEME_COOKIE_LIFETIME)
    else:
        delete_cookie(answer, THEME_COOKIE)
    return answer
