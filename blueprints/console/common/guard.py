"""Access control for console views: host, CSRF token, session, permission and sudo mode."""

from __future__ import annotations

import functools
import hmac
import re
from collections.abc import Callable
from urllib.parse import urlsplit

import flask_login
from flask import flash, redirect, request, url_for
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.api_common import BodyLimit
from blueprints.api_common.admission import admit_remembered
from blueprints.api_common.auth import requires, signed_in
from blueprints.api_common.call import read_form
from blueprints.console.common import drafts, responses, saved_forms
from blueprints.console.common.cookies import SESSION_COOKIE, csrf_token, read_cookie
from blueprints.console.common.forms import CSRF_FIELD
from blueprints.console.common.search_steps import is_search_step
from blueprints.console.common.sensitive_actions import SensitiveAction
from blueprints.console.common.shown import DetailsChanged, Shows
from blueprints.console.common.submissions import Submission, run_when_finished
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
    shows: Shows | None = None,
    draft_label: str = drafts.DEFAULT_LABEL,
    resume: View | None = None,
    is_repeatable: bool = False,
    own_transactions: bool = False,
    max_bytes: int | BodyLimit = MAX_FORM_BYTES,
) -> Callable[[View], View]:
    """Require a signed-in member, and run the view in one transaction on `db.session`.

    The view receives the database session, then the URL's variables. `current_user` is loaded in the
    same transaction, and again if the transaction is retried. An exception, including `abort`, rolls
    the transaction back. `PermissionDenied` is then written to the audit log, and `SudoRequired`
    leads to re-authentication. In that case, or if the session has expired, the form's input is
    saved and resumed as `saved_forms` describes. A form that is submitted twice runs the view once.

    Args:
        permission: The permission that the member's role must include. Some permissions also
            require sudo mode, which is a recent re-authentication.
        sudo: Require sudo mode, and describe the action on the page that asks for it. Every form
            that can require sudo mode needs this.
        shows: Returns the values that decide what the form grants or destroys. The view runs only
            if its page showed the same values. See `shown`.
        draft_label: For any other form, the text of the button that submits it after a sign-in.
        resume: Renders the form's own page after a sign-in, with the saved input as `request.form`.
        is_repeatable: The form only reads, so the view runs for every submission.
        own_transactions: The view makes an outbound request or a long computation, which no
            transaction may wait for. It runs after the transaction, and receives no database session.
        max_bytes: The size limit of the form.

    """
    needs_sudo = (sudo is not None and not sudo.is_conditional) or (
        permission is not None and roles.RULES[permission].requires_sudo
    )

    form = saved_forms.SavedForm(draft_label if sudo is None else sudo.label, sudo, shows, resume)

    def decorate(view: View) -> View:
        def authorize(session: Session, path: dict[str, str]) -> ResponseReturnValue | None:
            if permission is not None and not current_user.can(permission):
                raise roles.permission_error(permission)
            if needs_sudo and not current_user.in_sudo_mode:
                saved_forms.check_before_confirmation(session, form, path)
                raise roles.SudoRequired
            saved_forms.check_submitted_form(session, form, path)
            return None if own_transactions else view(session, **path)

        protected = flask_login.login_required(authorize)

        @functools.wraps(view)
        def guarded(**path: str) -> ResponseReturnValue:
            try:
                return _run_request(
                    functools.partial(protected, path=path),
                    functools.partial(view, **path),
                    max_bytes=max_bytes,
                    is_repeatable=is_repeatable,
                )
            except DetailsChanged as error:
                return run_transaction(functools.partial(saved_forms.render_changes, error=error))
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
    view: Callable[[Session], ResponseReturnValue | None],
    rest: Callable[[], ResponseReturnValue],
    *,
    max_bytes: int | BodyLimit,
    is_repeatable: bool,
) -> ResponseReturnValue:
    """Check the host and the CSRF token, then load the user and run `view` in one transaction.

    If that returns None, `rest` runs after the transaction.
    """
    check_host()
    token = read_cookie(SESSION_COOKIE)
    admit_remembered(f"session {token}")
    csrf_ok = _passes_csrf_check(token, max_bytes)
    if token is None:
        if csrf_ok:
            return _redirect_to_sign_in()
        raise SignedOut if is_same_origin() else CsrfFailed
    submission = Submission(is_repeatable=is_repeatable)

    def work(session: Session) -> ResponseReturnValue | None:
        # The first submission may have replaced the cookie, so a repeat needs no live session.
        if csrf_ok and (earlier := submission.reserve(session)) is not None:
            return earlier
        reload_user(extend_session=not is_background_request())
        if not csrf_ok:
            raise CsrfFailed
        if (response := view(session)) is None:
            submission.keep_running(session)
        else:
            submission.finish(session, response if current_user.is_authenticated else None)
        return response

    run = app_state().database.read if request.method in _SAFE_METHODS else run_when_finished
    response = run(work)
    return submission.finish_after(rest) if response is None else response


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
    if next_url is None and request.method == "POST":
        flash("Your form was not submitted, because your session had ended.", "info")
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
