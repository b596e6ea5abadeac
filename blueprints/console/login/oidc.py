"""Signing in through the identity provider: leaving for it, and what comes back.

One leaves by a form, so that no other site makes a browser leave, and over a page that goes on by
itself: browsers hold a form's redirects to `form-action`, and an identity provider has many hosts.
"""

from __future__ import annotations

from dataclasses import dataclass

from flask import Blueprint, Response, request
from werkzeug.exceptions import MethodNotAllowed, NotFound

from blueprints.access import public, states
from blueprints.console.guard import audit_origin, check_host, check_public_request
from blueprints.console.responses import (
    NEXT_COOKIE,
    SESSION_COOKIE,
    VISITOR_COOKIE,
    delete_cookie,
    new_visitor_token,
    read_cookie,
    redirect,
    render,
    set_cookie,
    url_after_sign_in,
)
from extensions import house
from restante.identity.oidc.arrivals import Fault, TurnedAway, Why
from restante.identity.oidc.entrance import Entrance, Returned, Visit
from restante.identity.oidc.journeys import Lost
from restante.identity.oidc.people import Stranger

blueprint = Blueprint("oidc", __name__)

WHICH = "/sign-in/which"
_ASK_ADMIN = "Ask whoever runs this server, or a tenant admin,"
_UNKNOWN_USER = "You are nobody here yet"
_START_AGAIN = "Nobody was signed in. Begin again from here, in one browser."


@blueprint.post("/sign-in/oidc")
@states(public("begins a sign-in at the identity provider"))
def start() -> Response:
    """Go to the provider; `another`: as somebody else than it knows the browser as."""
    entrance = _require_provider()
    visitor = read_cookie(request, VISITOR_COOKIE)
    check_public_request(request, visitor)
    another = bool(request.form.get("another"))
    return redirect_to_provider(
        entrance, visitor, wanted=url_after_sign_in(request), another=another
    )


@blueprint.get("/sign-in/oidc/return")
@states(public("the provider sends the browser back here"))
def callback() -> Response:
    """In under a new cookie, whatever cookie came; or why not."""
    entrance = _require_provider()
    check_host(request)
    if request.method == "HEAD":  # who only looks spends nothing
        raise MethodNotAllowed(["GET"])
    visit = _build_visit(read_cookie(request, VISITOR_COOKIE))
    told = {name: request.args.getlist(name) for name in ("state", "code", "error", "iss")}
    if any(len(values) > 1 for values in told.values()):  # RFC 6749, section 3.1
        told = {}
    state, code, error, issuer = (
        next(iter(told.get(name, ())), None) for name in ("state", "code", "error", "iss")
    )
    arrived = entrance.arrive(visit, Returned(state or "", code, error, issuer))
    if isinstance(arrived, TurnedAway):
        return _render_failure(arrived, entrance)
    answer = redirect(WHICH if arrived.several else arrived.return_path)
    set_cookie(answer, SESSION_COOKIE, arrived.token)
    delete_cookie(answer, VISITOR_COOKIE)
    if not arrived.several:
        delete_cookie(answer, NEXT_COOKIE)
    return answer


def redirect_to_provider(
    entrance: Entrance,
    visitor: str | None,
    *,
    wanted: str,
    another: bool = False,
    anew: bool = False,
) -> Response:
    """The page that goes on to the provider, or why there is none to go to."""
    visitor = visitor or new_visitor_token()
    url = entrance.leave(_build_visit(visitor), return_path=wanted, another=another, anew=anew)
    if isinstance(url, TurnedAway):
        return _render_failure(url, entrance)
    answer = render("login/oidc_redirect.html", provider=entrance.name, url=url)
    set_cookie(answer, VISITOR_COOKIE, visitor)
    return answer


def _render_failure(turned: TurnedAway, entrance: Entrance) -> Response:
    """Why nobody was let in, and what to do."""
    words = words_of(turned)
    visitor = read_cookie(request, VISITOR_COOKIE) or new_visitor_token()
    answer = render(
        "login/oidc_error.html",
        words.status,
        title=words.title,
        text=words.text,
        email=turned.email if words.shows_email else None,
        provider=entrance.name,
        another=words.shows_email,
        cookie=visitor,
    )
    set_cookie(answer, VISITOR_COOKIE, visitor)
    if turned.why is Fault.PROVIDER:
        answer.headers["Retry-After"] = "10"
    return answer


def _build_visit(visitor: str | None) -> Visit:
    return Visit(
        by=audit_origin(request),
        browser=visitor,
        current=read_cookie(request, SESSION_COOKIE),
        user_agent=request.headers.get("User-Agent"),
    )


def _require_provider() -> Entrance:
    found = house().entrance
    if found is None:
        raise NotFound
    return found


@dataclass(frozen=True, slots=True)
class FailurePage:
    """A page. `shows_email`: with the address that was seen, and a way to come as somebody else."""

    status: int
    title: str
    text: str
    shows_email: bool = False


_FAILURE_PAGES: dict[Why, FailurePage] = {
    Lost.OVER: FailurePage(
        400,
        "This sign-in is over",
        f"It was not begun here, took longer than ten minutes, or has come back before. {_START_AGAIN}",
    ),
    Lost.OTHER_BROWSER: FailurePage(400, "This sign-in was begun in another browser", _START_AGAIN),
    Stranger.UNKNOWN: FailurePage(
        403, _UNKNOWN_USER, f"{_ASK_ADMIN} to invite exactly this address.", shows_email=True
    ),
    Stranger.TAKEN: FailurePage(
        403,
        _UNKNOWN_USER,
        "The address belongs to another account at the provider: one that had it before you, perhaps. "
        f"{_ASK_ADMIN} to unbind it.",
        shows_email=True,
    ),
    Stranger.NO_GROUP: FailurePage(
        403,
        _UNKNOWN_USER,
        "You are in no group that may sign in here. Ask whoever runs the groups of your provider.",
        shows_email=True,
    ),
    Stranger.UNVERIFIED: FailurePage(
        403,
        "Your address is not verified",
        "The provider does not say that the address is yours, so it lets nobody in. "
        "Verify it there, or ask whoever runs the provider, then sign in again.",
        shows_email=True,
    ),
    Stranger.NO_EMAIL: FailurePage(
        403,
        "The provider names no address of yours",
        f"Who may sign in here is known by an e-mail address. {_ASK_ADMIN} why none comes.",
        shows_email=True,
    ),
    Stranger.DISABLED: FailurePage(
        403, "You are disabled here", f"{_ASK_ADMIN} who may change it.", shows_email=True
    ),
    Fault.DENIED: FailurePage(
        403, "The provider did not let you in", "Nobody was signed in. You may try it again."
    ),
    Fault.PROVIDER: FailurePage(
        502,
        "The provider cannot be asked just now",
        "Nobody was signed in. Try again in a moment; if it stays so, whoever runs this server finds "
        "the reason in its log, and with restante doctor.",
    ),
    Fault.TOKEN: FailurePage(
        400,
        "The provider's answer does not hold",
        "Nobody was signed in. Begin again; if it stays so, whoever runs this server finds the reason "
        "in the audit.",
    ),
    Fault.SESSION_OVER: FailurePage(400, "Your session is over", "Sign in again."),
    Fault.OTHER_PERSON: FailurePage(
        403,
        "That was somebody else",
        "Whoever signed in at the provider is not the one whose session this is. Nothing was changed; "
        "the session goes on as it was.",
    ),
    Fault.NOT_ANEW: FailurePage(
        403,
        "The provider did not ask you again",
        "What you wanted takes a fresh proof of who you are, and the provider gave none. "
        "Sign out there, then try it again.",
    ),
}


def words_of(turned: TurnedAway) -> FailurePage:
    """Those for him."""
    return _FAILURE_PAGES[turned.why]
