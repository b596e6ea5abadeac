"""Start, approve and store the device logins of agents."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from sqlalchemy import update
from sqlalchemy.orm import Session

from restante.audit.entries import IN_PROCESS
from restante.auth.oauth.device_flow import (
    ANY_AGENT,
    DeviceCodes,
    poll_device_login,
    start_device_login,
)
from restante.auth.oauth.refresh_tokens import create_family
from restante.ids import Prefix, decode_id
from restante.models.auth import Audience, Login
from restante.models.members import Member
from restante.models.types import not_null
from restante.storage.clock import database_now
from tests.blueprints.console.support.browser import Browser, signed_in
from tests.support.world import Caller, World


def device(world: World, client: str = ANY_AGENT, **overrides: Any) -> DeviceCodes:
    """Start a device login."""
    fields = {
        "requested_scope": None,
        "host": "shed",
        "user_agent": "agent/1.4",
        "address": "192.0.2.1",
        **overrides,
    }
    started = world.state.database.run(lambda s: start_device_login(s, client, **fields))
    assert started is not None
    return started


def poll_device(world: World, started: DeviceCodes, client: str = ANY_AGENT) -> Any:
    """Poll a device login and return the result."""
    return world.state.database.run(
        lambda s: poll_device_login(s, started.device_code, client=client, audit=IN_PROCESS)
    )


def submit_code(browser: Browser, code: str, **typed: str) -> Browser:
    browser.get("/device")
    browser.send("/device", user_code=code, **typed)
    return browser


def add_login(
    world: World,
    agent: Caller,
    age_days: int,
    idle_days: int,
    *,
    audience: Audience = Audience.API,
    host: str = "<b>laptop",
    tenant: str = "acme",
) -> bytes:
    def work(session: Session) -> bytes:
        agent_id, now = not_null(decode_id(Prefix.AGENT, agent.id)), database_now(session)
        tenant_id = world.tenants[tenant]
        login = Login(
            principal_id=agent_id,
            tenant_id=tenant_id,
            client="client",
            host=host,
            audience=audience,
        )
        family_id = create_family(session, login, (), now=now - timedelta(days=age_days)).family_id
        statement = update(Login).filter_by(family_id=family_id)
        session.execute(statement.values(refreshed_at=now - timedelta(days=idle_days)))
        return family_id

    return world.state.database.run(work)


def log_in_new_agent(world: World, member: Member, name: str = "reviewer", **form: str) -> Caller:
    """Log a new agent in, with the form's default choices."""
    started = device(world, agent_name=name)
    browser = submit_code(signed_in(world, member), started.user_code)
    browser.send("/device/approve", **{"same": "yes", "project": "main"} | form)
    grant = {
        "grant_type": "urn:ietf:params:oauth:grant-type:device_code",
        "device_code": started.device_code,
        "client_id": ANY_AGENT,
    }
    tokens = world.client.post("/oauth/token", data=grant).json
    return Caller(world.client, "me", "", tokens["access_token"])
