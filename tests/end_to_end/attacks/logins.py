"""Helpers for the device authorization grant over HTTP."""

from __future__ import annotations

from typing import Any

from sqlalchemy import update

from restante.models.auth import DeviceAuthorization, Login
from restante.tokens import hash_secret
from tests.end_to_end.attacks.http_client import AttackResponse
from tests.end_to_end.attacks.members import new_member
from tests.end_to_end.attacks.target_server import Attacker

DEVICE = "urn:ietf:params:oauth:grant-type:device_code"


def begin(who: Attacker, client: str | None = None, **form: str) -> dict[str, Any]:
    """Start a device login for the agent and return its codes."""
    response = who.client.form("/oauth/device_authorization", client_id=client or who.id, **form)
    assert response.status_code == 200, response.data
    return dict(response.json)


def poll(who: Attacker, code: str, client: str | None = None) -> AttackResponse:
    return who.client.form(
        "/oauth/token", grant_type=DEVICE, device_code=code, client_id=client or who.id
    )


def refresh(who: Attacker, token: str, client: str | None = None, **form: str) -> AttackResponse:
    return who.client.form(
        "/oauth/token",
        grant_type="refresh_token",
        refresh_token=token,
        client_id=client or who.id,
        **form,
    )


def log_in(who: Attacker, client: str | None = None, **form: str) -> dict[str, Any]:
    """Complete a device login and return the token response."""
    begun = begin(who, client, **form)
    approved = new_member(who.tenant).approve(begun["user_code"], agent=who.id)
    assert approved.status_code == 200, approved.data
    response = poll(who, begun["device_code"], client)
    assert response.status_code == 200, response.data
    return dict(response.json)


def change_device(who: Attacker, code: str, **values: Any) -> None:
    """Update the device authorization row, to simulate the passage of time."""
    own = DeviceAuthorization.device_code_hash == hash_secret(code)
    who.target_server.change(update(DeviceAuthorization).where(own).values(**values))


def change_login(who: Attacker, **values: Any) -> None:
    """Update all logins of the agent, to simulate the passage of time."""
    own = Login.principal_id == who.raw
    who.target_server.change(update(Login).where(own).values(**values))
