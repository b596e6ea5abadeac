"""Read lists in pages, with signed page tokens.

A token holds a position in a list. Its signature covers a `list_key`, which identifies the list,
its filters and its reader, so that the token is invalid for any other list.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Callable, Sequence
from typing import Any, Generic, NamedTuple, TypeVar

import orjson
from sqlalchemy import Row
from sqlalchemy.orm import QueryableAttribute, Session

from restante.context import context
from restante.errors import PageTokenInvalid
from restante.models.types import AnySelect
from restante.tokens import decode_base64url, encode_base64url

T = TypeVar("T")
U = TypeVar("U")

_MAC_BYTES = 16


class Page(NamedTuple, Generic[T]):
    """One page of a list. `next_token` leads to the next page, and is None on the last one."""

    items: list[T]
    next_token: str | None = None

    def map(self, convert: Callable[[T], U]) -> Page[U]:
        """Return the same page with each item converted."""
        return Page([convert(item) for item in self.items], self.next_token)


def fetch_page(
    session: Session,
    query: AnySelect,
    list_key: tuple[str, ...],
    *,
    by: QueryableAttribute[Any],
    limit: int,
    token: str | None,
    descending: bool = False,
) -> Page[Row[*tuple[Any, ...]]]:
    """Return one page of a query's rows.

    Args:
        session: The open transaction.
        query: The whole list, without an order or a limit.
        list_key: Identifies the list, its filters and its reader.
        by: The id, text or integer column to sort by. It must be unique within the list.
        limit: The page size.
        token: The previous page's `next_token`, or None for the first page.
        descending: Whether the greatest value comes first.

    Raises:
        PageTokenInvalid: The token is malformed or was not issued for this list.
    """
    if (position := decode(session, list_key, token)) is not None:
        last = bytes.fromhex(position) if by.type.python_type is bytes else position
        query = query.where(by < last if descending else by > last)
    query = query.add_columns(by.label("page_position")).order_by(by.desc() if descending else by)
    rows = session.execute(query.limit(limit + 1)).all()
    return paginate(session, list_key, rows, limit, lambda row: row.page_position)


def encode(session: Session, list_key: tuple[str, ...], position: Any) -> str:
    """Return a token for `position`, which can be any JSON value. Bytes become hex digits."""
    body = orjson.dumps(position, default=bytes.hex)
    return encode_base64url(_compute_macs(session, list_key, body)[0] + body)


def decode(session: Session, list_key: tuple[str, ...], token: str | None) -> Any | None:
    """Return the position in a token, or None if `token` is None.

    Raises:
        PageTokenInvalid: The token is malformed or was not issued for this list.
    """
    if token is None:
        return None
    try:
        raw = decode_base64url(token)
    except ValueError:
        raise PageTokenInvalid from None
    mac, body = raw[:_MAC_BYTES], raw[_MAC_BYTES:]
    if not any(
        hmac.compare_digest(mac, expected) for expected in _compute_macs(session, list_key, body)
    ):
        raise PageTokenInvalid
    return orjson.loads(body)


def paginate(
    session: Session,
    list_key: tuple[str, ...],
    rows: Sequence[T],
    limit: int,
    position: Callable[[T], Any],
) -> Page[T]:
    """Cut rows to a page. Use it for lists that `fetch_page` cannot read with one query.

    Args:
        session: The session that provides the signing keys.
        list_key: Identifies the list.
        rows: The result of a query for `limit + 1` rows.
        limit: The page size.
        position: Returns the position of a row.
    """
    next_token = encode(session, list_key, position(rows[limit - 1])) if len(rows) > limit else None
    return Page(list(rows[:limit]), next_token)


def _compute_macs(session: Session, list_key: tuple[str, ...], body: bytes) -> list[bytes]:
    keys = context(session).page_token_keys
    text = "\0".join(list_key).encode() + b"\0" + body
    return [hmac.digest(key, text, hashlib.sha256)[:_MAC_BYTES] for key in keys]
