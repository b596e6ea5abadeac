"""One call of an endpoint, and what it is answered with."""

from __future__ import annotations

import gzip
import re
import uuid
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from flask import Request, Response
from orjson import dumps
from werkzeug.datastructures import ImmutableMultiDict
from werkzeug.exceptions import BadRequest, HTTPException, RequestEntityTooLarge

from blueprints.api.body_limits import SMALL_BODY_BYTES
from restante.audit.entries import Actor, ActorKind, Origin
from restante.auth.access_tokens import Claims
from restante.errors import NotFound
from restante.notifications.console_feed import Topic
from restante.permissions.principal import Principal
from restante.storage.ids import Prefix, decode_id

# MERGED blueprints/calls

JSON = "application/json"
NO_STORE = {"Cache-Control": "no-store"}


class Call:
    """A request that has been let in and read. `claims`: its token's; `text`: its body as it came."""

    __slots__ = ("body", "claims", "path", "principal", "query", "request", "text")

    # what the endpoint's models made; each handler knows its own
    body: Any
    query: Any

    def __init__(
        self, request: Request, claims: Claims, principal: Principal, path: dict[str, str]
    ) -> None:
        self.request = request
        self.claims = claims
        self.principal = principal
        self.path = path
        self.text = b""

    def event_id(self) -> bytes:
        """The event of the path; one that does not decode is one that is not there."""
        raw = decode_id(Prefix.EVENT, self.path["event_id"])
        if raw is None:
            raise NotFound
        return raw


@dataclass(frozen=True, slots=True)
class Reply:
    """`content`: what orjson writes, or the bytes themselves. `empty`: a held call may go on waiting."""

    content: Any
    status: int = 200
    headers: Mapping[str, str] = field(default_factory=lambda: NO_STORE)
    empty: bool = False
    media_type: str = JSON

    def response(self) -> Response:
        """As Flask sends it."""
        content = self.content if type(self.content) is bytes else dumps(self.content)
        return Response(
            content, self.status, [("Content-Type", self.media_type), *self.headers.items()]
        )


# MERGED blueprints/gzipped
# A reply that is compressed for those who take it so: for what is large and asked for seldom.

LEAST_BYTES = 1_024
# JSON shrinks to a fifth at the lowest, and the worker has others to serve
LEVEL = 1


@dataclass(frozen=True, slots=True)
class GzippedReply(Reply):
    """`zips`: whether the caller takes gzip."""

    zips: bool = False

    def response(self) -> Response:
        """As Flask sends it; made once the unit of work is over."""
        text = dumps(self.content)
        headers = [("Content-Type", JSON), ("Vary", "Accept-Encoding"), *self.headers.items()]
        if self.zips and len(text) >= LEAST_BYTES:
            text = gzip.compress(text, LEVEL, mtime=0)
            headers.append(("Content-Encoding", "gzip"))
        return Response(text, self.status, headers)


def takes_gzip(request: Request) -> bool:
    """Whether Accept-Encoding names gzip, or anything (RFC 9110, section 12.5.3)."""
    return request.accept_encodings.quality("gzip") > 0


# MERGED blueprints/request_ids
# X-Request-Id: echoed where it is sane, else made; it finds a request in the log.

HEADER = "X-Request-Id"
_KEY = "restante.request_id"
_SANE = re.compile(r"[A-Za-z0-9._:/+=@-]{1,128}")


def request_id(request: Request) -> str:
    """That of a request; the same at every call."""
    environ = request.environ
    known: str | None = environ.get(_KEY)
    if known is None:
        sent = environ.get("HTTP_X_REQUEST_ID", "")
        known = environ[_KEY] = sent if _SANE.fullmatch(sent) else uuid.uuid4().hex
    return known


# MERGED blueprints/origins
# Who does something, from where and by which request: what verbs write into the audit.


def origin_of(request: Request, principal: Principal) -> Origin:
    """The origin of a call of an agent or service."""
    actor = Actor(ActorKind(principal.kind.value), principal.public_id)
    return Origin(actor, request.remote_addr, request_id(request))


# MERGED blueprints/changed
# Groups of live-update topics that a route can declare with `changes=`.
#
# After a successful request, open console pages that show one of these topics refresh themselves.


class Affects:
    """The topics that each kind of write changes. A route that declares none uses `TENANT`."""

    AGENTS = (Topic.AGENTS,)
    ASSIGNMENTS = (Topic.ASSIGNMENTS, Topic.EVENTS)
    CALLBACKS = (Topic.CALLBACKS,)
    EVENTS = (Topic.EVENTS,)
    MEMORY = (Topic.MEMORY, Topic.EVENTS)
    QUARANTINE = (Topic.EVENTS, Topic.QUARANTINE)
    ROOMS = (Topic.ROOMS, Topic.EVENTS)
    SCOPES = (Topic.SCOPES, Topic.AGENTS)
    TENANT = (Topic.TENANT,)
    TURN = (Topic.EVENTS, Topic.QUARANTINE, Topic.MEMORY)


# MERGED blueprints/sent_form
# Forms as they come: a body that cannot be read to its end is the sender's fault.

MAX_FIELDS = 10_000


def read_form(asked: Request, limit: int = SMALL_BODY_BYTES) -> ImmutableMultiDict[str, str]:
    """Parse the form of a request, if its body has at most `limit` bytes.

    Raises:
        RequestEntityTooLarge: The body is larger, or has more than `MAX_FIELDS` fields.
        BadRequest: The body could not be read.

    """
    # Werkzeug cuts a chunked body at the limit without an error, so ask for one byte more.
    asked.max_content_length = asked.max_form_memory_size = limit + 1
    try:
        body = asked.get_data()
        if len(body) > limit or body.count(b"&") > MAX_FIELDS:
            raise RequestEntityTooLarge
        return asked.form
    except HTTPException:
        raise
    except Exception as error:  # of the server's own classes: wrong chunks, a lost connection
        raise BadRequest("The body could not be read to its end.") from error
