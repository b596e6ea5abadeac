"""Clients as authlib sees them: proved by a secret or an assertion, or public and only named."""

from __future__ import annotations

import base64
import binascii
from collections.abc import Collection
from dataclasses import dataclass, field, replace
from enum import StrEnum
from urllib.parse import unquote_plus

import orjson
from authlib.oauth2.rfc6749 import ClientMixin
from flask import Blueprint, Request, Response, request
from werkzeug.exceptions import HTTPException, InternalServerError

from blueprints.api.auth import REALM
from blueprints.api.call import read_form, request_id
from restante.accounts.enrollment import Client, authenticate_client
from restante.audit.entries import Actor, ActorKind, Origin
from restante.auth.denials import Attempt
from restante.auth.oauth.assertions import TYPE, authenticate_by_assertion, claimed_client
from restante.auth.oauth.device_flow import may_be_public
from restante.errors import Overloaded, RateLimited, RestanteError
from restante.permissions.principal import PrincipalKind
from restante.storage.ids import Prefix, encode_id
from restante.storage.transaction import Session

# MERGED blueprints/oauth/basic
# HTTP Basic credentials of a client (RFC 6749, section 2.3.1).


@dataclass(frozen=True, slots=True)
class Basic:
    """A client_id and its secret, as sent."""

    client_id: str
    client_secret: str = field(repr=False)


def read_basic(authorization: str) -> Basic | None:
    """The credentials of an Authorization field; None where it holds none that can be read."""
    scheme, _, encoded = authorization.strip().partition(" ")
    if scheme.lower() != "basic":
        return None
    try:
        text = base64.b64decode(encoded.strip(), validate=True).decode("utf-8")
        client_id, colon, secret = text.partition(":")
        # both are form-encoded before they are joined; ours hold nothing that this would change
        named = Basic(
            unquote_plus(client_id, errors="strict"), unquote_plus(secret, errors="strict")
        )
    except (binascii.Error, ValueError):
        return None
    return named if colon and named.client_id and named.client_secret else None


# MERGED blueprints/oauth/refusals
# Errors of the OAuth endpoints: the JSON of RFC 6749, section 5.2, not problems.

BASIC_CHALLENGE = f'Basic realm="{REALM}", charset="UTF-8"'


def refusal(error: str, description: str, status: int = 400, **headers: str) -> Response:
    """An error answer; never stored."""
    answer = Response(
        orjson.dumps({"error": error, "error_description": description}),
        status,
        mimetype="application/json",
    )
    answer.headers["Cache-Control"] = "no-store"
    for name, value in headers.items():
        answer.headers[name.replace("_", "-")] = value
    return answer


def refuse_in_json(blueprint: Blueprint) -> None:
    """Have every error of the blueprint's routes answered in that form."""

    @blueprint.errorhandler(RestanteError)
    def _engine(error: RestanteError) -> Response:
        if isinstance(error, RateLimited):
            wait = str(error.retry_after_seconds)
            return refusal("temporarily_unavailable", error.detail, 429, Retry_After=wait)
        status = 503 if isinstance(error, Overloaded) else 500
        return refusal("temporarily_unavailable", error.detail, status, Retry_After="1")

    @blueprint.errorhandler(HTTPException)
    def _http(error: HTTPException) -> Response:
        if isinstance(error, InternalServerError):
            return refusal("server_error", "Something went wrong here.", 500)
        return refusal("invalid_request", error.name, error.code or 400)


# MERGED blueprints/oauth/forms
# What comes to the OAuth endpoints: a form, and at most one way in which its sender authenticates.

MOST_BYTES = 32 * 1024
MOST_NAME = 64
METHODS = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"]
_FORM = "application/x-www-form-urlencoded"


@dataclass(frozen=True, slots=True)
class Proof:
    """How the sender authenticates; all None: not at all. `named`: the client_id of the form."""

    basic: Basic | None
    assertion: str | None = field(repr=False)
    named: str | None

    @property
    def client(self) -> str | None:
        """Whose it says it is, unproven."""
        if self.basic is not None:
            return self.basic.client_id[:MOST_NAME]
        if self.assertion is not None:
            return claimed_client(self.assertion)
        return self.named

    @property
    def is_public(self) -> bool:
        """Whether nothing is proved, only a client named."""
        return self.basic is None and self.assertion is None and self.named is not None


def refuse_form(*required: str) -> Response | None:
    """The refusal of a request that is no proper form with these parameters, whatever it says; or None."""
    if request.method != "POST":
        return refusal("invalid_request", "This address takes POST.", 405, Allow="POST")
    fault = fault_of(request, *required)
    return refusal("invalid_request", fault) if fault else None


def fault_of(asked: Request, *required: str) -> str | None:
    """What is wrong with the form of a request, before anything that it says is believed; None: nothing."""
    if asked.query_string:
        return "Parameters belong into the body; this address takes no query."
    if asked.mimetype != _FORM:
        return f"The body must be {_FORM}."
    if asked.headers.get("Content-Encoding", "identity") != "identity":
        return "The body must come as it is, without Content-Encoding."
    if any(len(values) > 1 for _, values in read_form(asked, MOST_BYTES).lists()):
        return "A parameter is repeated."
    for name in required:
        if not asked.form.get(name):
            return f"{name} is missing."
    return _fault_of_proof(asked)


def _fault_of_proof(asked: Request) -> str | None:
    authorization = asked.headers.get("Authorization", "")
    bodily = {"client_secret", "client_assertion", "client_assertion_type"} & asked.form.keys()
    if "," in authorization:
        return "More than one Authorization field."
    if (authorization and bodily) or {"client_secret", "client_assertion"} <= bodily:
        return "The client authenticates in more than one way."
    if "client_assertion_type" in bodily and asked.form["client_assertion_type"] != TYPE:
        return f"client_assertion_type must be {TYPE}."
    if bodily - {"client_secret"} and len(bodily) == 1:
        return "client_assertion and client_assertion_type go together."
    proof = proof_of(asked)
    if proof.named is not None and len(proof.named) > MOST_NAME:
        return "client_id is too long."
    if proof.named and not proof.is_public and proof.client not in (None, proof.named):
        return "client_id names another client than the one that authenticates."
    return None


def proof_of(asked: Request) -> Proof:
    """How its sender authenticates."""
    return Proof(
        read_basic(asked.headers.get("Authorization", "")),
        asked.form.get("client_assertion"),
        asked.form.get("client_id") or None,
    )


def attempt_of(asked: Request) -> Attempt:
    """The request as it is counted and told of in the audit."""
    named = proof_of(asked).client
    by = Origin(Actor(ActorKind.CLIENT, named), asked.remote_addr, request_id(asked))
    return Attempt(named, by)


# MERGED blueprints/oauth/clients


class Method(StrEnum):
    """How a client authenticates (RFC 7591, section 2)."""

    BASIC = "client_secret_basic"
    ASSERTION = "private_key_jwt"
    NONE = "none"


PROVING: list[str] = [Method.BASIC, Method.ASSERTION]
ANY: list[str] = [*PROVING, Method.NONE]


class KnownClient(ClientMixin):
    """A client with its client_id. `proved` None: it is public, anybody may say so."""

    def __init__(self, name: str, method: Method, proved: Client | None) -> None:
        self.name = name
        self.method = method
        self.proved = proved

    def origin(self, attempt: Attempt) -> Origin:
        """Who does what the request asks for: proved, or only said so."""
        if self.proved is None:
            return attempt.by
        return replace(attempt.by, actor=Actor(ActorKind(self.proved.kind.value), self.name))

    def get_client_id(self) -> str:
        return self.name

    @property
    def proof(self) -> Client:
        """What it has proved; for endpoints that take no other clients."""
        if self.proved is None:
            raise LookupError("a public client where only others are let in")
        return self.proved

    def check_endpoint_auth_method(self, method: str, endpoint: str) -> bool:
        return method == self.method

    def check_grant_type(self, grant_type: str) -> bool:
        # which methods a grant takes decides
        return True


def authenticate(
    session: Session, proof: Proof, *, methods: Collection[str], audiences: Collection[str]
) -> KnownClient | None:
    """The client that the proof holds for; None alike for an unknown client and a wrong proof."""
    proved = None
    if proof.basic is not None:
        method = Method.BASIC
        sent = proof.basic
        proved = authenticate_client(session, sent.client_id, sent.client_secret)
    elif proof.assertion is not None:
        method = Method.ASSERTION
        proved = authenticate_by_assertion(session, proof.assertion, audiences=audiences)
    else:
        method = Method.NONE
    if method not in methods:
        return None
    if method is Method.NONE:
        named = proof.named
        if named is None or not may_be_public(named):
            return None
        return KnownClient(named, method, None)
    if proved is None:
        return None
    prefix = Prefix.AGENT if proved.kind is PrincipalKind.AGENT else Prefix.SERVICE
    return KnownClient(encode_id(prefix, proved.principal_id), method, proved)
