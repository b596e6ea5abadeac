"""Who may call a route. Every route states it; a test walks the URL map."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar
from urllib.parse import quote

from flask import Request

from blueprints.api.call import origin_of, read_form, request_id
from restante.audit.entries import Action, Actor, ActorKind, Origin
from restante.auth.access_tokens import EXPIRED, Claims
from restante.auth.denials import RefusedCall
from restante.auth.signatures.base import Message
from restante.auth.signatures.errors import DigestRefused, SignatureMissing, SignatureRefused
from restante.auth.signatures.verify import spend, verify
from restante.errors import (
    AmbiguousCredentials,
    InsufficientScope,
    NotItsOwn,
    RestanteError,
    Unauthenticated,
)
from restante.operations.self_test import INVALID_TOKEN
from restante.permissions.principal import Principal, PrincipalKind
from restante.permissions.roles import Right
from restante.permissions.scopes import TenantScope, Verb
from restante.storage.mysql.group_commit import Kind
from restante_server.extensions import house

# MERGED blueprints/access

View = TypeVar("View", bound=Callable[..., Any])
_STATED = "restante_access"


@dataclass(frozen=True, slots=True, kw_only=True)
class Access:
    """One of `scopes` is needed, an `agent:<project>:<verb>` for any project at all.

    `own`: the path names an agent, and only that agent is let in. `public`: why no token is needed.
    `session`: an operator's instead of a token, and `right` is what his role must include, if any.
    """

    scopes: tuple[Verb | TenantScope, ...] = ()
    own: bool = False
    public: str = ""
    session: bool = False
    right: Right | None = None

    def admit(self, principal: Principal, path: dict[str, str]) -> None:
        """NotItsOwn on another agent's path, InsufficientScope without any of the scopes."""
        if self.own and not (
            principal.kind is PrincipalKind.AGENT and path["agent_id"] == principal.public_id
        ):
            raise NotItsOwn
        for scope in self.scopes:
            if isinstance(scope, TenantScope):
                if scope in principal.scopes:
                    return
            elif principal.covered(scope):
                return
        wanting = self.scope_names()[0]
        raise InsufficientScope(wanting.replace("<project>", path.get("project", "<project>")))

    def scope_names(self) -> list[str]:
        """As they are written, any one of which is enough."""
        return [
            s.value if isinstance(s, TenantScope) else f"agent:<project>:{s.value}"
            for s in self.scopes
        ]


def own(verb: Verb) -> Access:
    """The agent of the path, with the verb for some project."""
    return Access(scopes=(verb,), own=True)


def any_of(*scopes: Verb | TenantScope) -> Access:
    """Any principal that has one of them."""
    return Access(scopes=scopes)


def public(why: str) -> Access:
    """Anybody."""
    return Access(public=why)


def signed_in(right: Right | None = None) -> Access:
    """An operator, by his session; with a role that includes the right, where one is named."""
    return Access(session=True, right=right)


def states(access: Access) -> Callable[[View], View]:
    """Decorate a view that is no endpoint with who may call it."""

    def stated(view: View) -> View:
        setattr(view, _STATED, access)
        return view

    return stated


def stated_by(view: Callable[..., Any]) -> Access | None:
    """What a view states, or None: then the test of the URL map fails."""
    found: Access | None = getattr(view, _STATED, None)
    return found


# MERGED blueprints/principal
# Who calls: a bearer token in the Authorization field (RFC 6750, section 2.1) and no other way.

REALM = "restante"
_TOKEN = re.compile(r"[A-Za-z0-9._~+/-]+=*")
_SCOPE_TOKEN = re.compile(r"[!#-\[\]-~]+")  # RFC 6749, section 3.3
_TENANT_SCOPES = frozenset(TenantScope)
_CALLER = "restante.caller"
_FORM = "application/x-www-form-urlencoded"


def authenticate(request: Request, *, all_projects: bool = False) -> tuple[Claims, Principal]:
    """What the token says, and the caller with what he may do now.

    Opens a unit of work where nothing fresh is known. With `all_projects`, `Principal.projects`
    includes every project that the token covers, even one that was created a moment ago.

    Raises Unauthenticated (no token, or one that does not hold) and AmbiguousCredentials (more than one).
    """
    claims = house().authority.claims(bearer_token(request))
    # Only a tenant scope covers projects that are newer than the token.
    reload = all_projects and not _TENANT_SCOPES.isdisjoint(claims.scopes)
    return bearer(request, claims, reload=reload)


def bearer(request: Request, claims: Claims, *, reload: bool = False) -> tuple[Claims, Principal]:
    """The same for claims that are known to be good by themselves."""
    principal = request.environ[_CALLER] = house().authority.principal(claims, reload=reload)
    return claims, principal


def caller(request: Request) -> Principal | None:
    """Who has been found to call; None: nobody, or not yet."""
    found: Principal | None = request.environ.get(_CALLER)
    return found


def bearer_token(request: Request) -> str:
    """The token of the request; the errors of `authenticate`. A token in query or form is never taken."""
    environ = request.environ
    field: str = environ.get("HTTP_AUTHORIZATION", "").strip()
    if not field:
        raise Unauthenticated
    # a field sent twice reaches us as one, joined by a comma, which no token contains
    if "," in field or _is_elsewhere(request):
        raise AmbiguousCredentials
    scheme, _, token = field.partition(" ")
    if scheme.lower() != "bearer":
        raise Unauthenticated
    token = token.strip()
    if not _TOKEN.fullmatch(token):
        raise Unauthenticated("malformed", presented=True)
    return token


def _is_elsewhere(request: Request) -> bool:
    """Whether a query or a form brings a token too; looked at only where there is one."""
    environ = request.environ
    if environ.get("QUERY_STRING") and "access_token" in request.args:
        return True
    if environ.get("CONTENT_TYPE") in (None, "", "application/json"):
        return False
    return request.mimetype == _FORM and "access_token" in read_form(request)


def challenge(error: RestanteError) -> str:
    """The WWW-Authenticate field that goes with a refusal (RFC 6750, section 3)."""
    text = f'Bearer realm="{REALM}"'
    if isinstance(error, InsufficientScope):
        # with a project as the caller wrote it, which may be what breaks the field
        scopes = " ".join(filter(_SCOPE_TOKEN.fullmatch, map(str, error.scopes)))
        named = f', scope="{scopes}"' if scopes else ""
        return f'{text}, error="insufficient_scope"{named}'
    if isinstance(error, Unauthenticated) and error.presented:
        return f'{text}, error="invalid_token"'
    return text


# MERGED blueprints/signatures
# Signed requests at the edge: what was sent, taken as it came, and checked once it is known who calls.

SAFE = frozenset({"GET", "HEAD", "OPTIONS"})
_FIELDS = ("HTTP_SIGNATURE", "HTTP_SIGNATURE_INPUT")
Environ = Mapping[str, Any]


def is_signed(environ: Environ) -> bool:
    """Whether the request brings any part of a signature: then it is verified, wanted or not."""
    return _FIELDS[0] in environ or _FIELDS[1] in environ


def check_signature(
    asked: Request, principal: Principal, read_content: Callable[[], bytes]
) -> Principal:
    """The principal of a request that it has signed; the contract's refusals where that does not hold.

    The nonce is spent when this returns.
    """
    try:
        _verify(asked.environ, principal, read_content)
    except (SignatureRefused, DigestRefused) as error:
        _note(asked, principal, error)
        raise
    return principal.as_signer()


def check_unsigned(asked: Request, principal: Principal) -> None:
    """Raise SignatureMissing where the tenant wants this request signed."""
    if principal.must_sign and asked.method not in SAFE:
        error = SignatureMissing()
        _note(asked, principal, error)
        raise error


def _note(asked: Request, principal: Principal, error: RestanteError) -> None:
    """A refusal is worth an entry: somebody has the token, and perhaps not the key."""
    why = type(error).__name__
    by, who = origin_of(asked, principal), principal.public_id
    house().refusals.note(RefusedCall(by, who, why, who, why, Action.SIGNATURE_REFUSE))


def _verify(environ: Environ, principal: Principal, read_content: Callable[[], bytes]) -> None:
    here = house()
    verify(
        message_of(environ, here.settings.public_url),
        now=here.authority.now(),
        find_key=partial(here.signers.find, principal.id),
        read_content=read_content,
        spend_nonce=partial(spend, here.combiners[Kind.NONCE].run),
    )


def message_of(environ: Environ, origin: str) -> Message:
    """The request as its signature sees it."""
    return Message(
        method=environ["REQUEST_METHOD"],
        target=_target(environ),
        host=environ.get("HTTP_HOST", ""),
        origin=origin,
        fields=_fields(environ),
    )


def has_query(environ: Environ) -> bool:
    """Whether the target has a query, be it an empty one."""
    return "?" in _target(environ)


def _target(environ: Environ) -> str:
    """As it stood in the request line; PATH_INFO is decoded, and no signature is of that."""
    target: str | None = environ.get("RAW_URI") or environ.get("REQUEST_URI")
    if target is None:
        query = environ.get("QUERY_STRING")
        path = environ.get("SCRIPT_NAME", "") + environ.get("PATH_INFO", "")
        target = quote(path.encode("latin-1")) + (f"?{query}" if query else "")
    return target


def lines_of(environ: Environ) -> Sequence[tuple[str, str]] | None:
    """(name, value) of each line of the request's head as it came; None: another server than ours."""
    return getattr(environ.get("gunicorn.socket"), "lines", None)


def _fields(environ: Environ) -> dict[str, Sequence[str]]:
    """The lines of each field. A server of ours tells them apart; WSGI joins them by a bare comma."""
    fields: defaultdict[str, list[str]] = defaultdict(list)
    lines = lines_of(environ)
    if lines is None:
        for name, value in environ.items():
            if name.startswith("HTTP_"):
                fields[name[5:].replace("_", "-").lower()].append(value)
        for name in ("CONTENT_TYPE", "CONTENT_LENGTH"):
            if environ.get(name):
                fields[name.replace("_", "-").lower()].append(environ[name])
    else:
        for name, value in lines:
            fields[name.lower()].append(value)
    return dict(fields)


# MERGED blueprints/refused_calls
# Calls that are refused, for the audit: which of them are worth knowing, and who made them.


def note_refused(error: RestanteError, asked: Request) -> None:
    """Enter a refusal in the audit if it is worth it: no missing token, none that is only over.

    The answer stands whether or not that succeeds. Opens a unit of work, after the request's own.
    """
    refused = _refused(error, asked)
    if refused is not None:
        house().refusals.note(refused)


def _refused(error: RestanteError, asked: Request) -> RefusedCall | None:
    if isinstance(error, Unauthenticated):
        from_doctor = asked.headers.get("Authorization") == f"Bearer {INVALID_TOKEN}"
        if not error.presented or error.reason == EXPIRED or from_doctor:
            return None
        kind = why = f"the token does not hold ({error.reason})"
        if error.bearer is None:
            kind = "token"  # what else a stranger could make up does not make it more
    elif isinstance(error, InsufficientScope):
        kind, why = "scope", error.detail
    elif isinstance(error, NotItsOwn):
        kind = why = "another's address"
    else:
        return None
    found = caller(asked)
    named = error.bearer if isinstance(error, Unauthenticated) else None
    if named is None and found is not None:
        by, named = origin_of(asked, found), found.public_id
    else:
        # whom a token names that holds no more: it may be anybody who has it
        by = Origin(Actor(ActorKind.CLIENT, named), asked.remote_addr, request_id(asked))
    return RefusedCall(by, named, kind, target_of(asked), why)


def target_of(asked: Request) -> str:
    """The route, without what the caller has put into it."""
    return f"{asked.method} {asked.url_rule}"
