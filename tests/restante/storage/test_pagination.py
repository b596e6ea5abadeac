"""Test page tokens under the current and previous secret keys."""

from __future__ import annotations

import pytest
from sqlalchemy.orm import Session

from restante.context import EngineContext
from restante.errors import PageTokenInvalid
from restante.storage.pagination import decode, encode

OLD, NEW = b"o" * 32, b"n" * 32
LIST = ("receipts", "c")


def session(*keys: bytes) -> Session:
    return Session(info=EngineContext(page_token_keys=keys).session_info())


def test_page_token_survives_secret_key_rotation() -> None:
    before, between, after = session(OLD), session(NEW, OLD), session(NEW)
    token = encode(before, LIST, [7])
    assert decode(between, LIST, token) == [7]
    assert decode(after, LIST, encode(between, LIST, [8])) == [8]
    with pytest.raises(PageTokenInvalid):
        decode(after, LIST, token)
    with pytest.raises(PageTokenInvalid):
        decode(between, ("receipts", "d"), token)


def test_non_canonical_token_encoding_is_rejected() -> None:
    for position in ([7], [77], [777]):
        token = encode(session(NEW), LIST, position)
        others = [token + "=" * n for n in (1, 2, 3)]
        last = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
        others += [token[:-1] + letter for letter in last if letter != token[-1]]
        for other in others:
            with pytest.raises(PageTokenInvalid):
                decode(session(NEW), LIST, other)
