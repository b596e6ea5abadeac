"""Direct database access, for baselines and for scenarios that prepare their own data."""

from __future__ import annotations

import pymysql
from sqlalchemy.engine import make_url

from restante.storage.engine import make_engine
from restante.storage.tables import metadata

Connection = pymysql.connections.Connection

PROJECT = "bench"


def connect(url: str) -> Connection:
    """Connect with Restante's settings: READ COMMITTED, and no TLS on loopback."""
    parts = make_url(url)
    return pymysql.connect(
        host=parts.host,
        port=parts.port,
        user="root",
        database=parts.database,
        charset="utf8mb4",
        ssl_disabled=True,
        init_command="SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
    )


def create_tables(url: str) -> str:
    """Create Restante's tables in an empty database, and return its URL."""
    engine = make_engine(url, slots=1)
    metadata.create_all(engine)
    engine.dispose()
    return url
