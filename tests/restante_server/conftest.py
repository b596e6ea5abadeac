"""Fixtures for agent streams with real tokens and a fake clock."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.enrollment import AuthenticatedClient, add_client_secret
from restante.auth.access_tokens import Claims, verify
from restante.auth.server_keys import TokenKeys
from restante.models.auth import Credential
from restante.notifications.hub import Hub
from restante.storage.clock import database_now
from restante_server.streams import OpenStreams, Stream
from tests.support.clock import FakeClock
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import AgentInbox

ISSUER = "http://127.0.0.1:8000"


@pytest.fixture
def streams(clock: FakeClock) -> OpenStreams:
    return OpenStreams(Hub(), limit=1_000, heartbeat_seconds=30.0, clock=clock)


@pytest.fixture
def subscribe(database: TestDatabase, streams: OpenStreams) -> Callable[[AgentInbox], Stream]:
    """Opens a stream of an agent with a token of its own."""
    keys = TokenKeys(ISSUER, ["k" * 40])

    def issue(session: Session, inbox: AgentInbox) -> Claims:
        add_client_secret(session, inbox.id)
        mine = select(Credential.credential_id).where(Credential.principal_id == inbox.id)
        newest = session.execute(mine.order_by(Credential.credential_id.desc()))
        client = AuthenticatedClient(
            inbox.id, inbox.tenant.id, inbox.agent.kind, newest.scalars().first() or b""
        )
        token = keys.issue(session, client, inbox.agent.scopes).access_token
        now = database_now(session).timestamp()
        return verify(token, issuer=ISSUER, keys=keys.load_public_keys(session), now=now)

    def open_one(inbox: AgentInbox) -> Stream:
        claims = database.run(lambda session: issue(session, inbox))
        projects = [p.id for p in inbox.tenant.projects.values()]
        stream = streams.open(inbox.id, projects, tenant_id=b"tenant", subscriber=claims)
        assert stream is not None
        return stream

    return open_one
