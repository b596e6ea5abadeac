"""Access control for console views: host, CSRF token, session, permission and sudo mode."""

from __future__ import annotations

import functools
import hmac
import re
from collections.abc import Callable
from urllib.parse import urlsplit

import flask_login
from flask import redirect, request, url_for
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.api_common import BodyLimit
from blueprints.api_common.admission import admit_remembered
from blueprints.api_common.auth import requires, signed_in
from blueprints.api_common.call import read_form
from blueprints.console.common import drafts, responses, saved_forms
from blueprints.console.common.cookies import SESSION_COOKIE, csrf_token, read_cookie
from blueprints.console.common.search_steps import is_search_step
from blueprints.console.common.sensitive_actions import SensitiveAction
from blueprints.console.common.user import current_user, reload_user
from restante.audit.chain import record_refusal
from restante.audit.entries import Action
from restante.errors import NotFound, RestanteError
from restante.members.sessions import find_timed_out_member
from restante.models.members import Member
from restante.permissions import roles
from restante_server.extensions import (
    app_state,
    db,
    htmx,
    login_manager,
    run_transaction,
)

View = Callable[..., ResponseReturnValue]

CSRF_FIELD = "csrf"
MAX_FORM_BYTES = 16 * 1024
_SAFE_METHODS = ("GET", "HEAD")
_DEFAULT_PORTS = {"http": ":80", "https": ":443"}
_PUBLIC_ID = re.compile(r"/([a-z]{2,4}_[0-9a-f]{32})(?=/|$)")


class WrongHost(RestanteError):
    """The Host header does not match the server's public URL."""


class CsrfFailed(RestanteError):
    """The form failed the CSRF check, so nothing was changed."""


class SignedOut(CsrfFailed):
    """The form came from a console page, but the browser is no longer signed in."""


def permission_required(
    permission: roles.Permission | None,
    *,
    sudo: SensitiveAction | None = None,
    draft_label: str = drafts.DEFAULT_LABEL,
    own_transactions: bool = False,
    max_bytes: int | BodyLimit = MAX_FORM_BYTES,
) -> Callable[[View], View]:
    """Require a signed-in member, and run the view in one transaction on `db.session`.

    The view receives the database session, then the URL's variables. `current_user` is loaded in the
    same transaction, and again if the transaction is retried. An exception, including `abort`, rolls
    the transaction back. `PermissionDenied` is then written to the audit log, and `SudoRequired`
    leads to re-authentication. In that case, or if the session has expired, the form's input is
    saved and resumed as `saved_forms` describes.

    Args:
        permission: The permission that the member's role must include. Some permissions also
            require sudo mode, which is a recent re-authentication.
        sudo: Require sudo mode, and describe the action on the page that asks for it. Every form
            that can require sudo mode needs this.
        draft_label: For any other form, the text of the button that submits it after a sign-in.
        own_transactions: The view makes an outbound request or a long computation, which no
            transaction may wait for. It runs after the transaction, and receives no database session.
        max_bytes: The size limit of the form.

    """
    needs_sudo = (sudo is not None and not sudo.is_conditional) or (
        permission is not None and roles.RULES[permission].requires_sudo
    )

    def decorate(view: View) -> View:
        def authorize(session: Session, path: dict[str, str]) -> ResponseReturnValue | None:
            if permission is not None and not current_user.can(permission):
                raise roles.permission_error(permission)
            if needs_sudo and not current_user.in_sudo_mode:
                raise roles.SudoRequired
            if sudo is not None:
                saved_forms.restore_confirmed_form(session)
            return None if own_transactions else view(session, **path)

        protected = flask_login.login_required(authorize)

        @functools.wraps(view)
        def guarded(**path: str) -> ResponseReturnValue:
            try:
                response = _run_request(protected, path, max_bytes=max_bytes)
                return view(**path) if response is None else response
            except (roles.PermissionDenied, CsrfFailed) as error:
                if current_user.is_authenticated:
                    run_transaction(functools.partial(_record_denial, error=error))
                raise
            except roles.SudoRequired:
                draft_id = run_transaction(
                    lambda session: saved_forms.save_form(session, current_user)
                )
                raise roles.SudoRequired(draft=draft_id) from None
            finally:
                flask_login.logout_user()

        form = saved_forms.SavedForm(draft_label if sudo is None else sudo.label, sudo)
        setattr(guarded, saved_forms.VIEW_ATTRIBUTE, form)
        return requires(signed_in(permission))(guarded)

    return decorate


def login_required(view: View) -> View:
    """Require a signed-in member of any role. See `permission_required`."""
    return permission_required(None)(view)


def _record_denial(session: Session, error: RestanteError) -> None:
    path = request.path
    public_id = _PUBLIC_ID.search(path)
    target, reason = (
        (public_id[1], f"{error.detail} ({path})") if public_id else (path, error.detail)
    )
    tenant_id, audit = current_user.member.tenant_id, current_user.origin
    record_refusal(session, tenant_id, audit, Action.REQUEST_REFUSE, target, reason=reason)


def is_background_request() -> bool:
    """Return whether a page's `#poll` element or its search sent this request, not a person."""
    return is_search_step() or (request.method == "GET" and htmx.trigger == "poll")


def check_public_request(cookie: str | None) -> None:
    """Check the host and the CSRF token in a view that does not use `permission_required`.

    Args:
        cookie: The value of the cookie from which the form's CSRF token was derived.

    Raises:
        WrongHost: The Host header does not match the public URL.
        CsrfFailed: The request is a form with a wrong origin or token.

    """
    check_host()
    if not _passes_csrf_check(cookie):
        raise CsrfFailed


def check_host() -> None:
    """Raise WrongHost for a wrong Host header, and NotFound for a path that starts with `//`."""
    if request.environ.get("PATH_INFO", "").startswith("//"):  # Werkzeug merges leading slashes.
        raise NotFound
    public_url = urlsplit(app_state().settings.public_url)
    if request.host.lower().removesuffix(_DEFAULT_PORTS[public_url.scheme]) != public_url.netloc:
        raise WrongHost


def is_same_origin() -> bool:
    """Return False if `Origin` or `Sec-Fetch-Site` shows that another origin sent the request."""
    origin, site = request.headers.get("Origin"), request.headers.get("Sec-Fetch-Site")
    return origin in (None, app_state().settings.public_url) and site in (None, "same-origin")


def _run_request(
    view: Callable[[Session, dict[str, str]], ResponseReturnValue | None],
    path: dict[str, str],
    *,
    max_bytes: int | BodyLimit,
) -> ResponseReturnValue | None:
    """Check the host and the CSRF token, then load the user and run the view in one transaction."""
    check_host()
    token = read_cookie(SESSION_COOKIE)
    admit_remembered(f"session {token}")
    csrf_ok = _passes_csrf_check(token, max_bytes)
    if token is None:
        if csrf_ok:
            return _redirect_to_sign_in()
        raise SignedOut if is_same_origin() else CsrfFailed

    def work(session: Session) -> ResponseReturnValue | None:
        reload_user(extend_session=not is_background_request())
        if not csrf_ok:
            raise CsrfFailed
        return view(session, path)

    return run_transaction(work)


def _passes_csrf_check(cookie: str | None, max_bytes: int | BodyLimit = MAX_FORM_BYTES) -> bool:
    if request.method in _SAFE_METHODS:
        return True
    limit = max_bytes if isinstance(max_bytes, int) else max_bytes.size(app_state().settings)
    submitted = read_form(request, limit).get(CSRF_FIELD, "")
    expected = csrf_token(cookie) if cookie else ""
    return (
        is_same_origin()
        and bool(expected)
        and hmac.compare_digest(submitted.encode("utf-8", "surrogatepass"), expected.encode())
    )


def _handle_invalid_session() -> Response:
    """Redirect to the sign-in page. If the session has just expired, save the submitted form."""
    session = db.session()
    member = find_timed_out_member(session, read_cookie(SESSION_COOKIE) or "")
    next_url = None if member is None else _save_interrupted_form(session, member)
    return _redirect_to_sign_in(next_url)


def _save_interrupted_form(session: Session, member: Member) -> str | None:
    """Save the form, and return the URL that resumes it. Return None if nothing was saved."""
    if not drafts.is_bulk_form():
        draft_id = saved_forms.save_form(session, member)
        return draft_id and url_for("console.sudo.show_draft", draft_id=draft_id)
    # A selection in a URL can be too long for `next`. Other sites must not cause it to be saved.
    is_long_link = responses.safe_next_url(request.full_path) is None and is_same_origin()
    if request.method == "POST" or is_long_link:
        return drafts.save_interrupted_bulk_form(session, member)
    return None


def _redirect_to_sign_in(next_url: str | None = None) -> Response:
    if htmx and not htmx.history_restore_request:
        return responses.htmx_redirect(
            responses.url_with_next("console.sign_in.index", next_url or responses.referring_page())
        )
    return redirect(responses.sign_in_url(next_url), 303)


login_manager.unauthorized_handler(_handle_invalid_session)
