"""Traffic for logins, the console and administration. See `event_traffic.py` for the conventions."""

from __future__ import annotations

import re
import time
from contextlib import closing
from typing import Any

import httpx2
from authlib.oauth2.rfc7636 import create_s256_code_challenge
from joserfc import jwt
from joserfc.jwk import ECKey

from restante.accounts.suspension import set_suspended
from restante.audit.entries import IN_PROCESS
from restante.operations.tenant_delete import delete_tenant, start_deletion
from tests.blueprints.support.browser_logins import REDIRECT_URI, VERIFIER
from tests.blueprints.support.callbacks import SECRET
from tests.simulations.soak.installation import Console, Installation, SoakCaller

PAGES = (
    *("/overview", "/inboxes", "/events", "/quarantine", "/jobs", "/questions"),
    *("/assignments", "/rooms", "/schedules", "/sources", "/callbacks", "/scopes", "/members"),
    *("/services", "/projects", "/audit", "/settings", "/account"),
    *("/inboxes/{agent}", "/inboxes/{agent}/metrics", "/inboxes/{agent}/in-flight"),
    *("/events/{event}", "/conversations?correlation_id={name}", "/search?q={name}"),
)


def browse_console(site: Installation, name: str) -> None:
    event_id = site.admin.publish_to("python", correlation_id=name)
    for page in PAGES:
        path = page.format(name=name, agent=site.agents["python"].id, event=event_id)
        site.console.send("GET", path)


def search_console(site: Installation, name: str) -> None:
    site.console.send("GET", "/search?q=echo")


def send_bad_requests(site: Installation, name: str) -> None:
    send, headers = site.web.send, site.agents["idle"].headers
    send("GET", f"/{name}", status=404)
    send("GET", f"/api/v1/events/{name}", status=404, headers=headers)
    send("GET", "/api/v1/admin/agents", status=403, headers=headers)
    send("GET", "/api/v1/agents", status=401, headers={"Authorization": f"Bearer {name}"})
    send("POST", "/api/v1/events", status=422, headers=headers, json={name: 1})
    send("POST", f"/in/{name}", status=404, json={})
    form = {"grant_type": "client_credentials"}
    send("POST", "/oauth/token", status=401, data=form, auth=(name, name))


def erase_event(site: Installation, name: str) -> None:
    event_id = site.agents["sender"].publish_to(
        "javascript", correlation_id=name, ordering_key=name, report=["completed"]
    )
    site.admin.wait_for(event_id)
    site.admin.call_json("POST", f"admin/events/{event_id}/erase", reason="requested")


def log_in(site: Installation, name: str) -> None:
    console = site.sign_in()
    with closing(console.client):
        _log_in_device(site, console)
        _log_in_browser(site, console, name)
    agent = site.agents["idle"]
    form = {"token": agent.signed_in("granted").token}
    for path in ("/oauth/introspect", "/oauth/revoke"):
        site.web.send("POST", path, data=form, auth=(agent.id, agent.secret))


def _log_in_device(site: Installation, console: Console) -> None:
    client_id = site.agents["idle"].id
    device = _post_oauth(site, "device_authorization", client_id=client_id)
    console.submit("/device/approve", status=200, user_code=device["user_code"], same="yes")
    grant = "urn:ietf:params:oauth:grant-type:device_code"
    _redeem(site, client_id, grant_type=grant, device_code=device["device_code"])


def _log_in_browser(site: Installation, console: Console, name: str) -> None:
    client = {
        "client_name": name,
        "redirect_uris": [REDIRECT_URI],
        "token_endpoint_auth_method": "none",
    }
    client_id = site.web.send("POST", "/oauth/register", json=client).json()["client_id"]
    query = {
        "response_type": "code",
        "client_id": client_id,
        "redirect_uri": REDIRECT_URI,
        "code_challenge": create_s256_code_challenge(VERIFIER),
        "code_challenge_method": "S256",
    }
    page = console.send("GET", "/oauth/authorize", params=query, follow_redirects=True)
    approved = console.submit(
        re.findall(r'action="(/consent/[^"]+)"', page.text)[0],
        decision="approve",
        agent=site.agents["idle"].id,
        scope="agent:main:read",
    )
    code = httpx2.URL(approved.headers["Location"]).params["code"]
    proof = {"code": code, "code_verifier": VERIFIER, "redirect_uri": REDIRECT_URI}
    _redeem(site, client_id, grant_type="authorization_code", **proof)


def _redeem(site: Installation, client_id: str, **grant: str) -> None:
    token = _post_oauth(site, "token", client_id=client_id, **grant)["refresh_token"]
    _post_oauth(site, "token", client_id=client_id, grant_type="refresh_token", refresh_token=token)


def _post_oauth(site: Installation, endpoint: str, **form: str) -> Any:
    return site.web.send("POST", f"/oauth/{endpoint}", data=form).json()


def replace_agent(site: Installation, name: str) -> None:
    """Create an agent, use it, remove it and erase its data."""
    agent = site.admin.create_agent(name)
    try:
        _use_agent(site.admin, agent, name)
        _use_keys(site, agent, name)
        callback_id = site.register_callback(agent, "notify")
        agent.call_json("POST", f"agents/me/callbacks/{callback_id}/secret", secret=SECRET)
    finally:
        site.admin.call_json("POST", f"admin/agents/{agent.id}/remove")
        site.admin.call_json("POST", f"admin/agents/{agent.id}/erase", reason="requested")


def replace_tenant(site: Installation, name: str) -> None:
    """Create a tenant, use it, and then suspend and delete it as the commands do."""
    database = site.database
    tenant_id, admin = site.create_tenant(name)
    try:
        _use_agent(admin, admin.create_agent(name), name)
    finally:
        database.run(lambda s: set_suspended(s, name, suspended=True, audit=IN_PROCESS))
        database.run(lambda s: start_deletion(s, name, audit=IN_PROCESS))
        delete_tenant(database, tenant_id, audit=IN_PROCESS, report=lambda *_: None)


def _use_agent(admin: SoakCaller, agent: SoakCaller, name: str) -> None:
    for _ in range(2):
        admin.publish_to(agent.id, name, ordering_key=name, correlation_id=name)
    agent.call_json("GET", "agents/me/inbox")
    (event,) = agent.call_json("POST", "agents/me/inbox/claim", limit=1)["events"]
    path = f"agents/me/inbox/{event['event_id']}/release"
    agent.call_json("POST", path, claim_generation=1, outage={"reason": name})
    agent.call_json("PUT", f"agents/me/memory/main/{name}", value=1)


def _use_keys(site: Installation, agent: SoakCaller, name: str) -> None:
    key = ECKey.generate_key("P-256")
    public = key.as_dict(private=False)
    path = f"admin/agents/{agent.id}/credentials"
    site.admin.call_json("POST", path, type="public_jwk", public_jwk=public)
    claims = {
        "iss": agent.id,
        "sub": agent.id,
        "aud": site.url,
        "jti": name,
        "exp": int(time.time()) + 120,
    }
    _post_oauth(
        site,
        "token",
        grant_type="client_credentials",
        client_assertion_type="urn:ietf:params:oauth:client-assertion-type:jwt-bearer",
        client_assertion=jwt.encode({"alg": "ES256"}, claims, key),
    )


INTERVAL_SECONDS = {
    search_console: 15,
    browse_console: 90,
    send_bad_requests: 60,
    erase_event: 75,
    log_in: 75,
    replace_agent: 75,
    replace_tenant: 90,
}
