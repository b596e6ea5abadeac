"""Register passkeys, and sign members in with them (WebAuthn Level 3, section 7).

Passkeys are discoverable and must verify the user, for example with a fingerprint or a PIN. The user
handle is the member's id. Attestation is not requested, so any authenticator is accepted.

A rejected response is returned, not raised, so that the caller commits its audit entry.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any
from urllib.parse import urlsplit

import webauthn
from sqlalchemy.orm import Session
from webauthn import helpers
from webauthn.helpers import structs

from restante.audit.entries import Action, AuditContext
from restante.auth.rate_limits import limit_sign_in_guesses
from restante.errors import NotFound
from restante.members import passkeys, sessions
from restante.members.accounts import get_member, lock_member, mark_signed_in
from restante.members.passkey_challenges import (
    CHALLENGE_LIFETIME,
    Ceremony,
    Challenges,
    mark_used,
)
from restante.members.passkeys import MAX_PASSKEYS, PasskeyFailure, PasskeyResponse
from restante.models.members import LoginMethod, Member, Passkey
from restante.permissions.roles import SudoRequired

MAX_CREDENTIAL_ID_BYTES = 1_023
MAX_PUBLIC_KEY_BYTES = 2_048
_TIMEOUT_MILLISECONDS = int(CHALLENGE_LIFETIME.total_seconds() * 1000)


class _Rejected(Exception):
    """A failed check. `owner` is the member that the audit entry names, if known."""

    def __init__(self, failure: PasskeyFailure, owner: Member | None = None) -> None:
        super().__init__(failure)
        self.failure = failure
        self.owner = owner


class RelyingParty:
    """The server's side of WebAuthn. Its origin and id come from the public URL only.

    After 20 failures from one IP address within a minute, an invalid response raises RateLimited.
    """

    def __init__(self, public_url: str, secret_keys: Sequence[str]) -> None:
        self.origin = public_url
        self.id = urlsplit(public_url).hostname or ""
        self._challenges = Challenges(secret_keys)

    def list_usable(self, session: Session, owner: Member) -> list[Passkey]:
        """Return the member's passkeys that were created for the current host name."""
        stored = passkeys.list_passkeys(session, owner)
        return [passkey for passkey in stored if passkey.rp_id == self.id]

    def start_registration(self, session: Session, owner: Member, cookie: str) -> dict[str, Any]:
        """Return the options for `navigator.credentials.create()`, with bytes in base64url."""
        # Browsers list passkeys by this name, which is how a person chooses between tenants.
        label = f"{owner.email} ({owner.tenant_name or 'platform'})"
        options = webauthn.generate_registration_options(
            rp_id=self.id,
            rp_name="Restante",
            user_id=owner.id,
            user_name=label,
            challenge=self._challenges.issue(session, Ceremony.REGISTER, cookie),
            timeout=_TIMEOUT_MILLISECONDS,
            authenticator_selection=structs.AuthenticatorSelectionCriteria(
                resident_key=structs.ResidentKeyRequirement.REQUIRED,
                user_verification=structs.UserVerificationRequirement.REQUIRED,
            ),
            exclude_credentials=self._describe_passkeys(session, owner),
        )
        return helpers.options_to_json_dict(options)

    def start_authentication(
        self, session: Session, owner: Member | None, cookie: str
    ) -> dict[str, Any]:
        """Return the options for `navigator.credentials.get()`, with bytes in base64url.

        `owner` is the member who re-authenticates, or None for a sign-in.
        """
        ceremony = Ceremony.SIGN_IN if owner is None else Ceremony.REAUTHENTICATE
        options = webauthn.generate_authentication_options(
            rp_id=self.id,
            challenge=self._challenges.issue(session, ceremony, cookie),
            timeout=_TIMEOUT_MILLISECONDS,
            allow_credentials=None if owner is None else self._describe_passkeys(session, owner),
            user_verification=structs.UserVerificationRequirement.REQUIRED,
        )
        return helpers.options_to_json_dict(options)

    def register(
        self,
        session: Session,
        signed_in: sessions.SignedIn,
        response: PasskeyResponse,
        *,
        name: str,
        audit: AuditContext,
    ) -> PasskeyFailure | None:
        """Add a passkey to the signed-in member. Return None on success.

        Raises:
            SudoRequired: The member has not authenticated recently.
            ValidationFailed: The name is invalid.
            NotFound: The session has just been ended.
        """
        if not signed_in.in_sudo_mode:
            raise SudoRequired
        name = passkeys.check_passkey_name(name)
        # A recovery holds this lock too, so a session that it ends cannot leave a passkey behind.
        owner = lock_member(session, signed_in.member.id)
        if sessions.resume_session(session, response.cookie, extend=False) is None:
            raise NotFound
        try:
            passkey = self._verify_registration(session, owner, response)
        except _Rejected as rejected:
            return _record_rejection(session, Action.PASSKEY_CREATE, rejected.failure, owner, audit)
        passkeys.add_passkey(session, owner, passkey, name=name, audit=audit)
        return None

    def sign_in(
        self,
        session: Session,
        response: PasskeyResponse,
        *,
        audit: AuditContext,
        user_agent: str | None = None,
        replaces: str | None = None,
    ) -> str | PasskeyFailure:
        """Create a session for the passkey's member, and return its new cookie value.

        The session whose cookie value is `replaces` is ended.
        """
        try:
            owner = self._authenticate(session, response, None)
        except _Rejected as rejected:
            return _record_rejection(
                session, Action.SIGNIN_REFUSE, rejected.failure, rejected.owner, audit
            )
        mark_signed_in(session, owner)
        return sessions.begin_session(
            session,
            owner,
            method=LoginMethod.PASSKEY,
            user_agent=user_agent,
            replaces=replaces,
            audit=audit,
        )

    def reauthenticate(
        self,
        session: Session,
        signed_in: sessions.SignedIn,
        response: PasskeyResponse,
        *,
        audit: AuditContext,
    ) -> str | PasskeyFailure:
        """Enter sudo mode with one of the member's own passkeys. Return the new cookie value."""
        try:
            self._authenticate(session, response, signed_in.member)
        except _Rejected as rejected:
            return _record_rejection(
                session, Action.SIGNIN_REFUSE, rejected.failure, signed_in.member, audit
            )
        return sessions.enter_sudo_mode(session, signed_in, method=LoginMethod.PASSKEY, audit=audit)

    def _verify_registration(
        self, session: Session, owner: Member, response: PasskeyResponse
    ) -> Passkey:
        try:
            parsed = helpers.parse_registration_credential_json(response.credential)
            challenge = _read_challenge(parsed.response.client_data_json)
            verified = webauthn.verify_registration_response(
                credential=parsed,
                expected_challenge=challenge,
                expected_rp_id=self.id,
                expected_origin=self.origin,
                require_user_verification=True,
            )
            public_key = verified.credential_public_key
            helpers.decoded_public_key_to_cryptography(
                helpers.decode_credential_public_key(public_key)
            )
        except Exception:  # noqa: BLE001 - The library's parsers raise many types for bad input.
            raise _Rejected(PasskeyFailure.INVALID) from None
        if not self._challenges.is_open(session, challenge, Ceremony.REGISTER, response.cookie):
            raise _Rejected(PasskeyFailure.CHALLENGE)
        if (
            len(verified.credential_id) > MAX_CREDENTIAL_ID_BYTES
            or len(public_key) > MAX_PUBLIC_KEY_BYTES
        ):
            raise _Rejected(PasskeyFailure.INVALID)
        if passkeys.find_passkey(session, verified.credential_id) is not None:
            raise _Rejected(PasskeyFailure.DUPLICATE)
        if len(passkeys.list_passkeys(session, owner)) >= MAX_PASSKEYS:
            raise _Rejected(PasskeyFailure.TOO_MANY)
        mark_used(session, challenge)
        return Passkey(
            rp_id=self.id,
            credential_id=verified.credential_id,
            public_key=public_key,
            sign_count=verified.sign_count,
        )

    def _authenticate(
        self, session: Session, response: PasskeyResponse, expected: Member | None
    ) -> Member:
        """Verify an assertion and return its member, locked. `expected` is None for a sign-in."""
        try:
            parsed = helpers.parse_authentication_credential_json(response.credential)
            challenge = _read_challenge(parsed.response.client_data_json)
        except Exception:  # noqa: BLE001 - The library's parsers raise many types for bad input.
            raise _Rejected(PasskeyFailure.INVALID) from None
        ceremony = Ceremony.SIGN_IN if expected is None else Ceremony.REAUTHENTICATE
        if not self._challenges.is_open(session, challenge, ceremony, response.cookie):
            raise _Rejected(PasskeyFailure.CHALLENGE)
        passkey = passkeys.find_passkey(session, parsed.raw_id)
        if passkey is None or passkey.rp_id != self.id:
            raise _Rejected(PasskeyFailure.UNKNOWN)
        if expected is not None and passkey.member_id != expected.id:
            raise _Rejected(PasskeyFailure.OTHER_MEMBER)
        # An authenticator may omit the user handle only if the request listed the credentials.
        handle = parsed.response.user_handle or (expected and expected.id)
        sign_count = self._verify_signature(parsed, challenge, passkey)
        if sign_count is None or handle != passkey.member_id:
            raise _Rejected(PasskeyFailure.INVALID, get_member(session, passkey.member_id))
        owner = lock_member(session, passkey.member_id)
        if passkey.sign_count and sign_count <= passkey.sign_count:
            raise _Rejected(PasskeyFailure.COUNTER, owner)
        if owner.is_locked_out:
            raise _Rejected(PasskeyFailure.LOCKED_OUT, owner)
        mark_used(session, challenge)
        passkeys.record_use(session, passkey, sign_count)
        return owner

    def _verify_signature(
        self, parsed: structs.AuthenticationCredential, challenge: bytes, passkey: Passkey
    ) -> int | None:
        """Return the assertion's signature counter, or None if the assertion is invalid."""
        try:
            return webauthn.verify_authentication_response(
                credential=parsed,
                expected_challenge=challenge,
                expected_rp_id=self.id,
                expected_origin=self.origin,
                credential_public_key=passkey.public_key,
                # The library would compare counters before the signature, so a forged response
                # could report a cloned passkey. The caller compares them afterwards.
                credential_current_sign_count=0,
                require_user_verification=True,
            ).new_sign_count
        except Exception:  # noqa: BLE001 - The library's parsers raise many types for bad input.
            return None

    def _describe_passkeys(
        self, session: Session, owner: Member
    ) -> list[structs.PublicKeyCredentialDescriptor]:
        return [
            structs.PublicKeyCredentialDescriptor(id=passkey.credential_id)
            for passkey in self.list_usable(session, owner)
        ]


def _read_challenge(client_data_json: bytes) -> bytes:
    """Return the signed challenge. Raise ValueError if another site had the page in a frame."""
    client_data = json.loads(client_data_json)
    if client_data.get("crossOrigin"):
        raise ValueError("The response comes from a cross-origin frame.")
    return helpers.base64url_to_bytes(client_data["challenge"])


def _record_rejection(
    session: Session,
    action: Action,
    failure: PasskeyFailure,
    owner: Member | None,
    audit: AuditContext,
) -> PasskeyFailure:
    if failure not in (PasskeyFailure.COUNTER, PasskeyFailure.LOCKED_OUT):
        limit_sign_in_guesses(session, audit.address)
    sessions.record_member_refusal(session, owner, audit, action, failure.value)
    return failure
