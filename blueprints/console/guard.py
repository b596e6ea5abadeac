"""Views of the console: the address, the form's origin and token, the session, the right; then the view."""

from __future__ import annotations

import functools
import hmac
import re
from collections.abc import Callable
from urllib.parse import urlsplit

from flask import Request, Response, current_app, request
from werkzeug.exceptions import HTTPException
from werkzeug.routing import RequestRedirect

from blueprints.access import signed_in, states
from blueprints.body_limits import BodyLimit
from blueprints.changed import changed_by
from blueprints.console.drafts import save_form, save_interrupted_triage
from blueprints.console.responses import (
    SESSION_COOKIE,
    SIGN_IN,
    csrf_token,
    htmx_redirect,
    read_cookie,
    redirect,
    safe_next_url,
    sign_in_url,
)
from blueprints.request_ids import request_id
from blueprints.sent_form import read_form
from extensions import house
from restante.audit.actions import ActorKind
from restante.audit.entries import Actor, Origin
from restante.errors import NotFound, RestanteError
from restante.identity.drafts import Draft
from restante.identity.operators import Operator
from restante.identity.roles import RULES, ProofTooOld, Right, RightMissing, may, missing
from restante.identity.sessions import SignedIn, refuse_request, resume_session, whose_ran_out
from restante.storage.transaction import Session, after_commit

View = Callable[..., Response | RestanteError]
Served = Callable[..., Response]
CSRF_FIELD = "csrf"
LIVE_HEADER = "Restante-Live"
"""Header of a request that a page makes by itself."""
MAX_FORM_BYTES = 16 * 1024
_DEFAULT_PORTS = {"http": ":80", "https": ":443"}
_PUBLIC_ID = re.compile(r"/([a-z]{2,4}_[0-9a-f]{32})(?=/|$)")
DRAFT_FIELDS = frozenset(
    {
        *("why", "name", "email", "role", "scope", "more", "unsigned", "step", "form_key"),
        *("change", "agent", "grant", "shown", "alone", "agents", "from", "project", "template"),
        "revoke_logins",
        *(f"{what}-{row}" for what in ("pattern", "verb") for row in range(100)),
    }
)
"""Their fields. None is a secret; a form with any other field is typed again after the proof."""
EDITABLE_DRAFT_FIELDS = {
    "why": "Why",
    "name": "Name",
    "email": "E-mail",
    "more": "Scopes in single projects",
}
"""What is shown as text that may still be changed."""
WHAT = {
    "/account/sessions/revoke-others": "End the other sessions",
    "/callbacks/<callback_id>/approve": "Approve the callback",
    "/callbacks/<callback_id>/challenge": "Challenge the callback again",
    "/callbacks/<callback_id>/reject": "Reject the callback",
    "/callbacks/<callback_id>/resume": "Resume the callback",
    "/callbacks/<callback_id>/secret": "Make another secret of the callback",
    "/callbacks/<callback_id>/suspend": "Suspend the callback",
    "/device": "Look up the device",
    "/device/approve": "Approve the device",
    "/device/refuse": "Refuse the device",
    "/inboxes/<agent_id>/credentials/<credential_id>/revoke": "Revoke the credential",
    "/inboxes/<agent_id>/credentials/key": "Register the key",
    "/inboxes/<agent_id>/credentials/secret": "Make a client secret",
    "/members/<operator_id>/disable": "Disable the member",
    "/members/<operator_id>/enable": "Enable the member",
    "/members/<operator_id>/invitation": "Make another link for the member",
    "/members/<operator_id>/logins/revoke": "Revoke the device logins that the member approved",
    "/members/<operator_id>/role": "Change the role of the member",
    "/members/<operator_id>/sessions/<session_id>/end": "End the session",
    "/members/<operator_id>/sessions/end": "End all sessions of the member",
    "/members/invite": "Invite the member",
    "/platform/tenants": "Create the tenant",
    "/scopes/apply": "See what the changes would do",
    "/scopes/preview": "See what the changes would do",
    "/scopes/templates/<template_id>/apply": "See what the template would do",
    "/scopes/templates/<template_id>/remove": "Remove the template",
    "/scopes/templates/new": "Keep the template",
    "/services/<service_id>/credentials/<credential_id>/revoke": "Revoke the credential",
    "/services/<service_id>/credentials": "Make another secret of the service",
    "/services/new": "Make the service",
}
"""By the rule of its address, what the button says that sends it at last."""
FIRST = {"/scopes/apply": "/scopes/preview"}
"""What shows anew what would happen, in the place of what does it."""


class WrongHost(RestanteError):
    """This server is asked under another name than its own."""


class CsrfFailed(RestanteError):
    """The form does not come from a page that this browser was shown: nothing was changed."""


class SignedOut(CsrfFailed):
    """The form was on a page of ours, and nobody is signed in here any more: nothing was changed."""


def permission_required(
    right: Right | None = None,
    *,
    anew: bool = False,
    polled: bool = False,
    calls_out: bool = False,
    most_bytes: int | BodyLimit = MAX_FORM_BYTES,
) -> Callable[[View], Served]:
    """A view that is handed (session of the database, SignedIn) within the one unit of work.

    A right that takes it, or `anew`: who has not proved just now who he is does that first (again.py).
    What is refused to somebody who is signed in is in the audit: that commits before it is raised. So
    does a refusal that a view returns (`refuse`). `polled`: a part that a page asks for by itself; that
    keeps no session alive. `most_bytes`: of a form. `calls_out`: the view has somebody called, which no
    transaction may wait for: it is handed SignedIn alone, after the unit of work that let it in.
    """
    takes_proof = anew or (right is not None and RULES[right].anew)

    def decorate(view: View) -> Served:
        @functools.wraps(view)
        def run(**path: str) -> Response:
            check_host(request)
            token = read_cookie(request, SESSION_COOKIE)
            refused = None if _passes_csrf_check(request, token, most_bytes) else CsrfFailed()
            if token is None:
                return _nobody(SignedOut() if refused and is_same_origin(request) else refused)

            def work(session: Session) -> Response | SignedIn | RestanteError:
                found = resume_session(session, token, used=not (polled or is_background_request()))
                if found is None:
                    was = None if refused else whose_ran_out(session, token)
                    return _nobody(
                        refused, None if was is None else _save_interrupted_form(session, was)
                    )
                why = refused or _missing(found, right)
                if why is None:
                    if takes_proof and not found.recent:
                        return _require_sudo(session, found)
                    _notify_watchers(session, found)
                    return found if calls_out else view(session, found, **path)
                return deny(session, found, why)

            answer = house().database.run(work)
            if isinstance(answer, SignedIn):
                answer = view(answer, **path)
            if isinstance(answer, RestanteError):
                raise answer
            return answer

        return states(signed_in(right))(run)

    return decorate


def deny(session: Session, who: SignedIn, why: RestanteError) -> RestanteError:
    """Put a refusal into the audit; whoever returns it has it raised once that has committed."""
    by, path = audit_origin(request, who), request.path
    named = _PUBLIC_ID.search(path)
    target, said = (named[1], f"{why.detail} ({path})") if named else (path, why.detail)
    refuse_request(session, who, target=target, why=said, by=by)
    return why


def is_background_request() -> bool:
    """A page that is kept up to date (static/js/live.js) uses its session no more than a polled part does."""
    return request.method == "GET" and LIVE_HEADER in request.headers


def _notify_watchers(session: Session, who: SignedIn) -> None:
    """Once it has committed, whoever watches the tenant hears of what a form may have changed."""
    topics = changed_by(request.method, str(request.url_rule))
    if topics and who.operator.tenant_id is not None:
        place, changes = who.operator.tenant_id, house().changes
        after_commit(session, lambda: changes.note(place, topics))


def check_public_request(asked: Request, cookie: str | None) -> None:
    """WrongHost or ForeignForm where the request is not one of our own pages' own."""
    check_host(asked)
    if not _passes_csrf_check(asked, cookie):
        raise CsrfFailed


def check_host(asked: Request) -> None:
    """WrongHost where this server is not called by its name, NotFound where a page is not by its own."""
    if asked.environ.get("PATH_INFO", "").startswith("//"):  # werkzeug takes all slashes for one
        raise NotFound
    if _host(asked) != urlsplit(house().settings.public_url).netloc:
        raise WrongHost


def audit_origin(asked: Request, who: SignedIn | None = None) -> Origin:
    """Who does something on a page, for the audit."""
    actor = Actor(ActorKind.CLIENT) if who is None else who.operator.actor
    return Origin(actor, asked.remote_addr, request_id(asked))


def _missing(who: SignedIn, right: Right | None) -> RightMissing | None:
    if right is None or may(who.operator.role, right):
        return None
    return missing(right)


def _nobody(refused: RestanteError | None, wanted: str | None = None) -> Response:
    """Nobody is signed in: he is sent where one signs in, and back here afterwards, or to `wanted`."""
    if refused is not None:
        raise refused
    if "HX-Request" in request.headers and "HX-History-Restore-Request" not in request.headers:
        return htmx_redirect(SIGN_IN)
    return redirect(sign_in_url(request, wanted))


def _passes_csrf_check(
    asked: Request, cookie: str | None, most_bytes: int | BodyLimit = MAX_FORM_BYTES
) -> bool:
    if asked.method in ("GET", "HEAD"):
        return True
    limit = most_bytes if isinstance(most_bytes, int) else most_bytes.size(house().settings)
    sent = read_form(asked, limit).get(CSRF_FIELD, "")
    wanted = csrf_token(cookie) if cookie else ""
    return (
        is_same_origin(asked)
        and bool(wanted)
        and hmac.compare_digest(sent.encode("utf-8", "surrogatepass"), wanted.encode())
    )


def is_same_origin(asked: Request) -> bool:
    """Return False if `Origin` or `Sec-Fetch-Site` shows that another origin sent the request."""
    origin, site = asked.headers.get("Origin"), asked.headers.get("Sec-Fetch-Site")
    return origin in (None, house().settings.public_url) and site in (None, "same-origin")


def _host(asked: Request) -> str:
    scheme = urlsplit(house().settings.public_url).scheme
    return asked.host.lower().removesuffix(_DEFAULT_PORTS[scheme])


def get_sudo_label(draft: Draft) -> str | None:
    """What sending it does; None: it is no form that takes a proof."""
    try:
        found = current_app.url_map.bind("").match(draft.action, method="POST", return_rule=True)
    except (HTTPException, RequestRedirect):
        return None
    return WHAT.get(str(found[0]))


def _require_sudo(session: Session, who: SignedIn) -> ProofTooOld:
    """To be returned by a unit of work: the form is kept with the session, where it may be."""
    if request.method != "POST" or str(request.url_rule) not in WHAT:
        return ProofTooOld()
    return ProofTooOld(draft=save_form(session, who, DRAFT_FIELDS))


def _save_interrupted_form(session: Session, who: Operator) -> str | None:
    """Where it goes on with what was sent, whose session had run out; None: on the page it belongs to."""
    if request.method == "POST" and str(request.url_rule) in WHAT:
        draft = save_form(session, who, DRAFT_FIELDS)
        return None if draft is None else f"/sign-in/again/kept/{draft}"
    if request.method == "POST" or safe_next_url(request.full_path) is None:
        return save_interrupted_triage(session, who)
    return None
