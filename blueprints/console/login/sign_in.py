"""Signing in by a one-time link, and signing out. A GET spends no link: scanners of mail open them."""

from __future__ import annotations

from flask import Blueprint, Response, request

from blueprints.access import public, states
from blueprints.console.guard import audit_origin, check_public_request, permission_required
from blueprints.console.responses import (
    NEXT_COOKIE,
    NEXT_COOKIE_LIFETIME,
    NEXT_FIELD,
    SESSION_COOKIE,
    VISITOR_COOKIE,
    delete_cookie,
    new_visitor_token,
    read_cookie,
    redirect,
    render,
    safe_next_url,
    set_cookie,
    url_after_sign_in,
)
from extensions import house
from restante.identity.failed_attempts import refuse_guessers
from restante.identity.oidc.arrivals import go_on_as, other_operators
from restante.identity.sessions import SignedIn, end_session
from restante.identity.sign_in import limited, sign_in_by_link
from restante.identity.sign_in_links import Refusal, Refused, look_at_link
from restante.storage.transaction import Session

blueprint = Blueprint("sign_in", __name__)

_GONE = {Refusal.SPENT, Refusal.EXPIRED}


@blueprint.get("/sign-in")
@states(public("says how one gets a link"))
def index() -> Response:
    """The way to the identity provider, and to a link; `next`: where its reader was on his way to."""
    check_public_request(request, None)
    wanted = safe_next_url(request.args.get(NEXT_FIELD))
    entrance, visitor = house().entrance, None
    if entrance is not None:
        visitor = read_cookie(request, VISITOR_COOKIE) or new_visitor_token()
    answer = render(
        "login/sign_in.html",
        cookie=visitor,
        provider=entrance and entrance.name,
        wanted=wanted and wanted.partition("?")[0],
    )
    if visitor is not None:
        set_cookie(answer, VISITOR_COOKIE, visitor)
    if wanted is not None:
        set_cookie(answer, NEXT_COOKIE, wanted, life=NEXT_COOKIE_LIFETIME)
    return answer


@blueprint.get("/sign-in/<secret>")
@states(public("the link is the credential"))
def confirm(secret: str) -> Response:
    """Whom the link would let in, with one button."""
    check_public_request(request, None)

    def look(session: Session) -> Response:
        refuse_guessers(session, limited(request.remote_addr))
        found = look_at_link(session, secret)
        if isinstance(found, Refused):
            return _render_invalid_link(found)
        visitor = read_cookie(request, VISITOR_COOKIE) or new_visitor_token()
        answer = render("login/link_confirm.html", operator=found, cookie=visitor)
        set_cookie(answer, VISITOR_COOKIE, visitor)
        return answer

    answer: Response = house().database.run(look)
    return answer


@blueprint.post("/sign-in/<secret>")
@states(public("the link is the credential"))
def create(secret: str) -> Response:
    """Spend the link, and begin a session under a new id whatever cookie came."""
    check_public_request(request, read_cookie(request, VISITOR_COOKIE))
    by, before = audit_origin(request), read_cookie(request, SESSION_COOKIE)
    user_agent = request.headers.get("User-Agent")
    begun = house().database.run(
        lambda s: sign_in_by_link(s, secret, by=by, user_agent=user_agent, instead_of=before)
    )
    if isinstance(begun, Refused):
        return _render_invalid_link(begun)
    answer = redirect(url_after_sign_in(request))
    set_cookie(answer, SESSION_COOKIE, begun)
    delete_cookie(answer, VISITOR_COOKIE)
    delete_cookie(answer, NEXT_COOKIE)
    return answer


@blueprint.post("/sign-out")
@permission_required()
def sign_out(session: Session, who: SignedIn) -> Response:
    """End the session, on the server too."""
    end_session(session, read_cookie(request, SESSION_COOKIE) or "", by=audit_origin(request, who))
    answer = redirect("/signed-out")
    answer.headers["Clear-Site-Data"] = '"cache"'
    delete_cookie(answer, SESSION_COOKIE)
    return answer


@blueprint.get("/signed-out")
@states(public("says that one is signed out"))
def signed_out() -> Response:
    """The end; where the provider has one of its own, the way there."""
    check_public_request(request, None)
    entrance = house().entrance
    return render(
        "login/signed_out.html",
        provider=entrance and entrance.name,
        sign_out_there=entrance and entrance.sign_out_url,
    )


def _render_invalid_link(refused: Refused) -> Response:
    if refused.why is Refusal.DISABLED:
        return render("login/link_error.html", 403, why=refused.why)
    return render("login/link_error.html", 410 if refused.why in _GONE else 404, why=refused.why)


@blueprint.get("/sign-in/which")
@permission_required()
def choose_tenant(session: Session, who: SignedIn) -> Response:
    """Who one is now, and who else one is."""
    return render(
        "login/select_tenant.html",
        signed_in=who,
        cookie=read_cookie(request, SESSION_COOKIE),
        others=other_operators(session, who),
        wanted=url_after_sign_in(request),
    )


@blueprint.post("/sign-in/which")
@permission_required()
def switch_tenant(session: Session, who: SignedIn) -> Response:
    """Another session, as that operator; this one ends."""
    token = go_on_as(session, who, request.form.get("operator", ""), by=audit_origin(request, who))
    answer = redirect(url_after_sign_in(request))
    set_cookie(answer, SESSION_COOKIE, token)
    delete_cookie(answer, NEXT_COOKIE)
    return answer
