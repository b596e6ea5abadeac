"""Helpers for the forms that create a passkey, sign in with one or re-authenticate with one."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flask import request
from sqlalchemy.orm import Session

from blueprints.console.common.cookies import read_cookie
from blueprints.console.common.responses import url_with_next
from restante.errors import NotFound
from restante.members.passkeys import MAX_PASSKEYS, PasskeyFailure, PasskeyResponse
from restante.members.sessions import SignedIn
from restante.models.members import Member
from restante_server.extensions import app_state

if TYPE_CHECKING:
    from restante.members.relying_party import RelyingParty

FAILURE_MESSAGES = {
    PasskeyFailure.INVALID: "The passkey could not be verified. Try again, and unlock the passkey "
    "with your fingerprint, face or PIN.",
    PasskeyFailure.CHALLENGE: "The passkey request has expired or was already used. Try again.",
    PasskeyFailure.UNKNOWN: "This passkey was removed, or is not registered on this server. Choose "
    "another passkey, or ask a tenant admin for a recovery link.",
    PasskeyFailure.OTHER_MEMBER: "This passkey belongs to another account. Choose the passkey of "
    "the account that you are signed in to.",
    PasskeyFailure.COUNTER: "This passkey was refused, because a copy of it may be in use. Choose "
    "another passkey, or ask a tenant admin for a recovery link.",
    PasskeyFailure.LOCKED_OUT: "Your account is disabled, or its tenant is suspended. Ask a tenant "
    "admin or your server administrator.",
    PasskeyFailure.DUPLICATE: "This passkey is already registered. Use another device or key.",
    PasskeyFailure.TOO_MANY: f"An account can have up to {MAX_PASSKEYS} passkeys. Remove a passkey "
    "before you add another.",
}


def require_relying_party() -> RelyingParty:
    """Return the relying party, or raise NotFound if passkeys are unavailable on this server."""
    party = app_state().relying_party
    if party is None:
        raise NotFound
    return party


def read_response(cookie_name: str) -> PasskeyResponse:
    """Return the form's credential, with the cookie for which its challenge was issued."""
    cookie = read_cookie(cookie_name) or ""
    return PasskeyResponse(request.form.get("credential", ""), cookie)


def needs_passkey(session: Session, member: Member) -> bool:
    """Return whether passkeys are available, but the member has none that works."""
    party = app_state().relying_party
    return party is not None and not party.list_usable(session, member)


def url_after_link(session: Session, login: SignedIn, next_url: str) -> str:
    """Return `next_url`, or a page that first offers a passkey to a member who needs one."""
    is_new_device = login.is_from_device_link and app_state().relying_party is not None
    if not is_new_device and not needs_passkey(session, login.member):
        return next_url
    enrolment_url = url_with_next("console.passkeys.new", None)
    if next_url.startswith(enrolment_url):
        return next_url
    return url_with_next("console.passkeys.new", next_url)
