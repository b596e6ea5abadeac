"""Encode and decode signed page tokens.

A token holds a position in a list. Its signature covers a `list_key`, which identifies the list,
its filters and its reader, so that the token is invalid for any other list.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import orjson
from sqlalchemy.orm import Session

from restante.context import context
from restante.errors import PageTokenInvalid

Row = TypeVar("Row")

_MAC_BYTES = 16


def encode(session: Session, list_key: tuple[str, ...], position: Any) -> str:
    """Return a token for `position`, which can be any JSON value."""
    body = orjson.dumps(position)
    return _to_base64(_compute_macs(session, list_key, body)[0] + body)


def decode(session: Session, list_key: tuple[str, ...], token: str | None) -> Any | None:
    """Return the position in a token, or None if `token` is None.

    Raises:
        PageTokenInvalid: The token is malformed or was not issued for this list.
    """
    if token is None:
        return None
    try:
        raw = base64.b64decode(token + "=" * (-len(token) % 4), altchars=b"-_", validate=True)
    except (binascii.Error, ValueError):
        raise PageTokenInvalid from None
    if _to_base64(raw) != token:  # Accept only the canonical encoding.
        raise PageTokenInvalid
    mac, body = raw[:_MAC_BYTES], raw[_MAC_BYTES:]
    if not any(
        hmac.compare_digest(mac, expected) for expected in _compute_macs(session, list_key, body)
    ):
        raise PageTokenInvalid
    return orjson.loads(body)


def paginate(
    session: Session,
    list_key: tuple[str, ...],
    rows: Sequence[Row],
    limit: int,
    position: Callable[[Row], Any],
) -> tuple[Sequence[Row], str | None]:
    """Return one page of rows and the token of the next page, or None on the last page.

    Args:
        session: The session that provides the signing keys.
        list_key: Identifies the list.
        rows: The result of a query for `limit + 1` rows.
        limit: The page size.
        position: Returns the position of a row.
    """
    page = rows[:limit]
    return page, encode(session, list_key, position(page[-1])) if len(rows) > limit else None


def _to_base64(raw: bytes) -> str:
    return base64.urlsafe_b64encode(raw).rstrip(b"=").decode()


def _compute_macs(session: Session, list_key: tuple[str, ...], body: bytes) -> list[bytes]:
    keys = context(session).page_token_keys
    text = "\0".join(list_key).encode() + b"\0" + body
    return [hmac.digest(key, text, hashlib.sha256)[:_MAC_BYTES] for key in keys]
