"""Test paging, and page tokens under the current and previous secret keys."""

from __future__ import annotations

from datetime import datetime
from functools import partial

import pytest
from sqlalchemy import insert, select
from sqlalchemy.orm import Session

from restante.context import EngineContext
from restante.errors import PageTokenInvalid
from restante.models.coordination import Room
from restante.storage.pagination import decode, encode, fetch_page
from restante.storage.transaction import Database
from tests.support.factories import make_tenant

pytestmark = pytest.mark.quick

OLD, NEW = b"o" * 32, b"n" * 32
LIST = ("receipts", "c")


def session(*keys: bytes) -> Session:
    return Session(info={EngineContext: EngineContext(page_token_keys=keys)})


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


def test_ids_and_times_in_a_position_are_encoded_as_text() -> None:
    for at in (datetime(2026, 1, 2), datetime(2026, 1, 2, microsecond=1000)):
        as_text = encode(session(NEW), LIST, [at.isoformat(), "00ff"])
        assert encode(session(NEW), LIST, [at, b"\x00\xff"]) == as_text


@pytest.mark.parametrize("descending", [False, True])
@pytest.mark.parametrize("by", ["room_id", "name", "last_number"])
def test_fetch_page_returns_each_row_once(database: Database, by: str, *, descending: bool) -> None:
    tenant = make_tenant(database)
    new_room = insert(Room).values(
        tenant_id=tenant.id,
        project_id=tenant.projects["p"].id,
        created_by="",
        created_at=datetime(2026, 1, 2),
    )
    rows = [{"room_id": bytes([n]) * 16, "name": f"r{n}", "last_number": n} for n in range(3)]
    database.run(lambda s: s.connection().execute(new_room, rows))
    fetch = partial(
        fetch_page, query=select(Room.name), by=Room.__table__.c[by], limit=1, descending=descending
    )

    names, token = [], None
    for _ in rows:
        page = database.run(partial(fetch, list_key=LIST, token=token))
        (name,), token = page.map(lambda row: row.name)
        names.append(name)

    assert names == sorted(["r0", "r1", "r2"], reverse=descending)
    assert token is None
    first = database.run(partial(fetch, list_key=LIST, token=None))
    with pytest.raises(PageTokenInvalid):
        database.run(partial(fetch, list_key=("other",), token=first.next_token))
