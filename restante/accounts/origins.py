"""Validate and cache `allowed_origins`: the browser origins (RFC 6454) that a tenant allows for CORS."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from math import inf

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.egress.errors import EgressRefused
from restante.egress.url import parse_url
from restante.errors import ValidationFailed
from restante.hosts import is_loopback
from restante.models.accounts import Tenant
from restante.storage.transaction import Database

MAX_ORIGINS = 50
CACHE_SECONDS = 0.5
_FORMAT_HINT = "Use a scheme, a host and an optional port, such as https://app.example.com"
_NO_TENANTS: frozenset[bytes] = frozenset()


def check_origins(texts: Sequence[str], *, pointer: str) -> list[str]:
    """Validate origins and return them. Raises ValidationFailed for the first invalid one.

    Origins are compared exactly, so each must be spelled as browsers send it, without wildcards.
    They must use https, except on loopback hosts.
    """
    if len(texts) > MAX_ORIGINS:
        raise ValidationFailed.at(
            pointer, f"must have at most {MAX_ORIGINS} origins, but has {len(texts)}"
        )
    for index, text in enumerate(texts):
        if error := _origin_error(text):
            raise ValidationFailed.at(f"{pointer}/{index}", error)
        if text in texts[:index]:
            raise ValidationFailed.at(f"{pointer}/{index}", "is a duplicate. List each origin once")
    return list(texts)


def parse_origins(text: str) -> list[str]:
    """Parse a setting that lists origins, separated by commas. Raises ValueError."""
    origins = text.replace(",", " ").split()
    for number, origin in enumerate(origins, 1):
        if error := _origin_error(origin):
            raise ValueError(f"is invalid: entry {number} {error}")
    return origins


def _origin_error(text: str) -> str | None:
    if "*" in text:
        return "must not contain the wildcard *. List each origin separately"
    try:
        target = parse_url(text)
    except EgressRefused as error:
        return f"is not a valid origin ({error.note}). {_FORMAT_HINT}"
    if target.scheme == "http" and not is_loopback(target.host):
        return (
            "must start with https://. Only loopback origins, such as http://localhost:3000, can "
            "use http://"
        )
    origin = f"{target.scheme}://{target.authority}"
    if text != origin:
        return f"must match the Origin header that browsers send, with no path. Use {origin}"
    return None


class AllowedOrigins:
    """A per-process cache of the tenants that allow each origin, at most half a second old.

    All lists are loaded together, so a request from an unknown origin causes no extra query.
    """

    def __init__(
        self, database: Database, *, monotonic: Callable[[], float] = time.monotonic
    ) -> None:
        self._database = database
        self._monotonic = monotonic
        self._lists: Mapping[str, frozenset[bytes]] = {}
        self._loaded_at = -inf

    def tenants(self, origin: str) -> frozenset[bytes]:
        """Return the ids of the tenants that allow `origin`. Opens a transaction if the cache is stale."""
        # With a lock here, every tenant would wait while one request waits for its turn.
        now = self._monotonic()
        if now - self._loaded_at >= CACHE_SECONDS:
            self._lists, self._loaded_at = self._database.run(_load_origins), now
        return self._lists.get(origin, _NO_TENANTS)


def _load_origins(session: Session) -> dict[str, frozenset[bytes]]:
    tenants_by_origin: defaultdict[str, set[bytes]] = defaultdict(set)
    for row in session.execute(_SELECT_ORIGINS).all():
        for origin in row.allowed_origins:
            tenants_by_origin[origin].add(row.tenant_id)
    return {origin: frozenset(ids) for origin, ids in tenants_by_origin.items()}


_SELECT_ORIGINS = select(Tenant.tenant_id, Tenant.allowed_origins).where(
    Tenant.allowed_origins.is_not(None)
)
