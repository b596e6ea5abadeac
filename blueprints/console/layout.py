"""The layout around console pages: navigation, badges and the color theme."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from flask import Blueprint, Response, request, url_for

from blueprints.console import responses
from blueprints.console.cookies import THEME_COOKIE, THEMES, delete_cookie, set_cookie
from blueprints.console.forms import FormError, new_form_key
from blueprints.console.guard import login_required
from blueprints.console.incident import is_acknowledged
from blueprints.console.login.passkey_forms import needs_passkey
from blueprints.console.user import current_user, is_local_demo
from restante.auth.login.sessions import LoginMethod
from restante.permissions.roles import Permission
from restante.quarantine.causes import find_spike
from restante.quarantine.listing import count_quarantined
from restante.questions.listing import COUNT_CAP as QUESTION_COUNT_CAP
from restante.questions.listing import count_open
from restante.reporting.assignments import COUNT_CAP as UNROUTABLE_COUNT_CAP
from restante.reporting.assignments import count_unroutable
from restante.reporting.used_features import list_unused_features
from restante.session import Session
from restante.storage.clock import database_now
from restante.webhooks.callbacks import COUNT_CAP as APPROVAL_COUNT_CAP
from restante.webhooks.callbacks import count_callbacks
from restante_server.extensions import htmx

blueprint = Blueprint("layout", __name__)

BADGE_COUNT_CAP = 1_000
"""The navigation stops counting quarantined events here. The overview counts further."""
_THEME_COOKIE_LIFETIME = timedelta(days=365)


@dataclass(frozen=True, slots=True)
class NavItem:
    """A navigation link, shown to operators who have the permission."""

    name: str
    """The name of the blueprint whose `index` view the link opens."""
    title: str
    permission: Permission
    key: str = ""
    """The keyboard shortcut that follows `g`."""
    group: str = ""
    """The heading under which the item appears."""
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
    NavItem("questions", "Questions", Permission.EVENTS_READ),
    NavItem("schedules", "Schedules", Permission.SCHEDULES_READ, icon="clock"),
    NavItem("sources", "Inbound webhooks", Permission.SOURCES_READ),
    NavItem("callbacks", "Outbound webhooks", Permission.CALLBACKS_READ, key="c"),
    NavItem("scopes", "Scopes", Permission.AGENTS_READ, key="s"),
    NavItem("assignments", "Assignments", Permission.EVENTS_READ, key="a"),
    NavItem("rooms", "Rooms", Permission.EVENTS_READ, key="r"),
    NavItem("projects", "Projects", Permission.AGENTS_READ, group="Tenant"),
    NavItem("services", "Services", Permission.AGENTS_READ, group="Tenant"),
    NavItem("members", "Members", Permission.OPERATORS_READ, group="Tenant"),
    NavItem("settings", "Settings", Permission.SETTINGS_WRITE, group="Tenant"),
    NavItem("audit", "Audit log", Permission.AUDIT_READ, group="Tenant"),
    NavItem("platform", "Platform", Permission.TENANTS_READ, group="Server"),
)


class SectionBlueprint(Blueprint):
    """A blueprint whose pages highlight the navigation item that `section` names.

    A page that belongs elsewhere passes its own `section` to `render_page`.
    """

    def __init__(self, name: str, import_name: str, *, section: str) -> None:
        super().__init__(name, import_name)
        self.context_processor(lambda: {"section": section})


def render_page(
    template: str,
    session: Session,
    *,
    error: FormError | None = None,
    status: int = 200,
    badges: Mapping[str, Any] | None = None,
    poll_url: str | None = None,
    **context: Any,
) -> Response:
    """Render a template inside the layout.

    Every template also receives `now`, `current_url`, `is_first_page` and a new `form_key`.

    Args:
        template: The template's path under `templates/console/`.
        session: The request's database session.
        error: Why the page shows a submitted form again.
        status: The HTTP status code, if there is no `error`.
        badges: The result of `load_badges`, if the view has already called it.
        poll_url: The URL that the page polls. By default, only the response to a GET polls.
        context: Variables for the template.

    """
    current_url = _current_url()
    error = error or FormError(status=status)
    return responses.render(
        template,
        error.status,
        error=error.message,
        field=error.field,
        errors=error.errors or {},
        nav_items=[item for item in NAV_ITEMS if current_user.can(item.permission)],
        **(load_badges(session, BADGE_COUNT_CAP) if badges is None else badges),
        poll_url=poll_url or (current_url if request.method == "GET" else None),
        suggests_passkey=_should_suggest_passkey(session),
        now=database_now(session),
        current_url=current_url,
        is_first_page="page" not in request.values,
        form_key=new_form_key(),
        **context,
    )


def _should_suggest_passkey(session: Session) -> bool:
    """Return whether the operator has no passkey, and can still create one without a new link."""
    return (
        current_user.method is LoginMethod.LINK
        and current_user.in_sudo_mode
        and not is_local_demo()
        and needs_passkey(session, current_user.operator)
    )


def _current_url() -> str:
    """Return the page's URL. After a POST, return the URL of the page that held the form."""
    if request.method == "GET":
        return responses.requested_url()
    return responses.nearest_page(max_length=responses.MAX_URL_LENGTH)


def load_badges(session: Session, cap: int) -> dict[str, Any]:
    """Return the layout's template variables, counting up to `cap` quarantined events.

    Platform administrators belong to no tenant, so they get no badges.
    """
    if not current_user.can(Permission.EVENTS_READ):
        return {"badges": {}, "quarantined_count": 0, "quarantined_capped": False, "spike": None}
    admin = current_user.admin
    spike = find_spike(session, admin, cap=cap)
    # If one cause already exceeds the cap, so does the total.
    needs_count = spike is None or not spike.cause.capped
    quarantined = count_quarantined(session, admin, cap=cap) if needs_count else cap + 1
    can_approve = current_user.can(Permission.CALLBACKS_WRITE)
    to_approve = count_callbacks(session, admin) if can_approve else 0
    return {
        "badges": {
            "quarantine": Badge(quarantined, cap, "event" if quarantined == 1 else "events"),
            "questions": Badge(
                count_open(session, current_user.operator), QUESTION_COUNT_CAP, "open"
            ),
            "callbacks": Badge(to_approve, APPROVAL_COUNT_CAP, "pending approval"),
            "assignments": Badge(
                count_unroutable(session, admin), UNROUTABLE_COUNT_CAP, "unroutable"
            ),
        },
        "quarantined_count": min(quarantined, cap),
        "quarantined_capped": quarantined > cap,
        "unused_features": list_unused_features(session, admin.tenant_id),
        "spike": spike,
        "is_spike_acknowledged": spike is not None and is_acknowledged(session, spike),
    }


@blueprint.post("/theme")
@login_required()
def set_theme(session: Session) -> Response:
    """Set or clear the theme cookie. Return 204 if the page has already changed its colors."""
    next_url = responses.safe_next_url(
        request.form.get(responses.NEXT_FIELD), max_length=responses.MAX_URL_LENGTH
    )
    response = (
        responses.no_content() if htmx else responses.redirect(next_url or responses.home_url())
    )
    theme = request.form.get("theme", "")
    if theme in THEMES:
        set_cookie(response, THEME_COOKIE, theme, max_age=_THEME_COOKIE_LIFETIME)
    else:
        delete_cookie(response, THEME_COOKIE)
    return response
