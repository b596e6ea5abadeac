"""Send webhooks to a deployment's source, and handle their events."""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import Any

import httpx

from restante_agent import Agent, Client
from tests.support.deployment import Deployment

SECRET = "It's a Secret to Everybödy"


class GitHubSource:
    """A source for the deployment's agent, and a sender of deliveries to it."""

    def __init__(self, deployment: Deployment, tls: ssl.SSLContext | None = None) -> None:
        self.tls = tls or ssl.create_default_context()
        self.admin = deployment.add_service("tenant:sources:write", "tenant:events:publish")
        wanted = {"name": "github", "project": "p", "recipients": ["a"], "scheme": "github"}
        response = self.admin.post("admin/sources", {**wanted, "secret": SECRET})
        assert response.status_code == 201, response.text
        created = response.json
        self.source_id, self.url = created["source_id"], created["url"]

    def deliver(self, name: str, content: Any, signature: str) -> int:
        headers = {"X-GitHub-Event": name, "X-Hub-Signature-256": signature}
        with httpx.Client(verify=self.tls, trust_env=False, timeout=60) as client:
            return client.post(self.url, content=content, headers=headers).status_code

    def count(self, outcome: str) -> int:
        source = self.admin.get(f"admin/sources/{self.source_id}").json
        return int(source["deliveries"][outcome]["count"])


def run_agent(deployment: Deployment, folder: Path) -> list[Any]:
    """Start the agent, and return the events that it handled before its inbox was empty."""
    handled: list[Any] = []
    with Client(deployment.served.url, deployment.agent.id, deployment.agent.secret) as client:
        Agent(client, lambda d: handled.append(d.event), state_dir=folder).run(until_empty=True)
    return handled
