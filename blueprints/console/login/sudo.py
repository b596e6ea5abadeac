"""Proving again who one is, for what takes a fresh proof (roles.Rule.anew); then back to it."""

from __future__ import annotations

from urllib.parse import quote

from flask import Blueprint, Request, Response, request

from blueprints.access import signed_in, states
from blueprints.console.guard import (
    EDITABLE_DRAFT_FIELDS,
    FIRST,
    audit_origin,
    check_public_request,
    get_sudo_label,
    permission_required,
)
from blueprints.console.login.oidc import redirect_to_provider
from blueprints.console.responses import (
    HOME,
    NEXT_FIELD,
    SESSION_COOKIE,
    VISITOR_COOKIE,
    read_cookie,
    redirect,
    referring_page,
    render,
    safe_next_url,
    set_cookie,
)
from extensions import house
from restante.errors import NotFound
from restante.identity.drafts import read_draft
from restante.identity.sessions import Method, SignedIn
from restante.identity.sign_in import prove_by_link
from restante.identity.sign_in_links import Refused
from restante.storage.transaction import Session

blueprint = Blueprint("sudo", __name__)

AGAIN = "/sign-in/again"
_KEPT = f"{AGAIN}/kept/"


@blueprint.get(AGAIN)
@permission_required()
def new(session: Session, who: SignedIn) -> Response:
    """How: at the provider, for who came from there; else by a fresh link."""
    return _render_form(session, who)


@blueprint.post(AGAIN)
@permission_required()
def create(session: Session, who: SignedIn) -> Response:
    """Spend a link of the session's own operator: the same session, under a new cookie."""
    secret = request.form.get("link", "").strip().rpartition("/")[2]
    proved = prove_by_link(session, who, secret, by=audit_origin(request, who))
    if isinstance(proved, Refused):
        return _render_form(session, who, refused=proved, status=403)
    answer = redirect(_next_url())
    set_cookie(answer, SESSION_COOKIE, proved)
    return answer


@blueprint.post(f"{AGAIN}/oidc")
@states(signed_in())
def start_oidc() -> Response:
    """Go to the provider, which is told to ask anew."""
    entrance, token = house().entrance, read_cookie(request, SESSION_COOKIE)
    check_public_request(request, token)
    if entrance is None or token is None:
        return redirect(AGAIN)
    visitor = read_cookie(request, VISITOR_COOKIE)
    return redirect_to_provider(entrance, visitor, wanted=_next_url(), anew=True)


@blueprint.get(f"{AGAIN}/kept/<draft_id>")
@permission_required()
def show_draft(session: Session, who: SignedIn, draft_id: str) -> Response:
    """What was typed before the proof, to be sent now: nothing of it was done."""
    draft = read_draft(session, who, draft_id)
    what = None if draft is None else get_sudo_label(draft)
    if draft is None or what is None:
        raise NotFound
    return render(
        "login/resume_form.html",
        signed_in=who,
        cookie=read_cookie(request, SESSION_COOKIE),
        what=what,
        action=FIRST.get(draft.action, draft.action),
        fields=draft.fields,
        typed=EDITABLE_DRAFT_FIELDS,
        back=draft.return_path or HOME,
    )


def sudo_url(asked: Request, draft_id: str | None = None) -> str:
    """The page above, which leads back to the form that was kept, or to the page that was asked for."""
    if draft_id is not None:
        wanted = safe_next_url(f"{AGAIN}/kept/{draft_id}")
    elif asked.method == "GET":
        wanted = safe_next_url(asked.full_path.removesuffix("?"))
    else:
        wanted = referring_page(asked)
    return AGAIN if wanted is None else f"{AGAIN}?{NEXT_FIELD}={quote(wanted, safe='/')}"


def _render_form(
    session: Session, who: SignedIn, *, refused: Refused | None = None, status: int = 200
) -> Response:
    entrance = house().entrance
    through = entrance is not None and who.method is Method.OIDC
    return render(
        "login/sudo.html",
        status,
        signed_in=who,
        cookie=read_cookie(request, SESSION_COOKIE),
        provider=entrance.name if through and entrance else None,
        wanted=_next_url(),
        kept=_next_url().startswith(_KEPT),
        what=_pending_label(session, who),
        refused=refused is not None,
    )


def _pending_label(session: Session, who: SignedIn) -> str | None:
    """What the form that was kept does; None: none was."""
    if not _next_url().startswith(_KEPT):
        return None
    draft = read_draft(session, who, _next_url().removeprefix(_KEPT))
    return None if draft is None else get_sudo_label(draft)


def _next_url() -> str:
    asked = request.values.get(NEXT_FIELD)
    return safe_next_url(asked) or HOME
