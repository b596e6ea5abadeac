"""Test transactions while another connection holds the SQLite write lock."""

from __future__ import annotations

import gc
from pathlib import Path

import pytest
from sqlalchemy import QueuePool, text
from sqlalchemy.exc import OperationalError

from restante.storage.delivery_session import DeliverySession
from restante.storage.engine import make_engine


def test_failed_begin_returns_connection_to_pool(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path / 'mail.db'}"
    ours, theirs = make_engine(url, busy_seconds=0), make_engine(url, busy_seconds=0)
    gc.disable()  # garbage collection would hide a leak
    try:
        with theirs.begin():
            unit = DeliverySession(ours, {})
            with pytest.raises(OperationalError):
                unit.connection()
            unit.rollback()
            unit.close()
            pool = ours.pool
            assert isinstance(pool, QueuePool)
            assert pool.checkedout() == 0
        unit = DeliverySession(ours, {})
        assert unit.connection().execute(text("SELECT 1")).scalar_one() == 1
        unit.close()
    finally:
        gc.enable()
        ours.dispose()
        theirs.dispose()
