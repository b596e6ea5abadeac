"""Post webhooks with the headers and the signature that GitHub sends."""

from __future__ import annotations

import hmac
import uuid
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

import httpx

from tests.end_to_end.acceptance.github_bodies import Body
from tests.support.waiting import wait_until

PATIENCE_SECONDS = 180.0


@dataclass
class GitHubSender:
    """A sender that redelivers until it gets 200. At GitHub, a person or a script does that."""

    url: str
    secret: str
    delivered: int = 0
    failures: int = 0

    def deliver_all(self, bodies: Sequence[Body]) -> None:
        """Deliver the bodies one at a time, in order."""
        with httpx.Client(timeout=PATIENCE_SECONDS, trust_env=False) as client:
            for body in bodies:
                attempt = partial(self._post, client, body, str(uuid.uuid4()))
                wait_until(attempt, "a delivery to succeed", timeout_seconds=PATIENCE_SECONDS)
                self.delivered += 1

    def _post(self, client: httpx.Client, body: Body, delivery_id: str) -> bool:
        """Return whether the delivery succeeded. A refusal other than an outage fails the run."""
        signature = hmac.digest(self.secret.encode(), body.text, "sha256").hex()
        headers = {
            "Content-Type": "application/json",
            "X-GitHub-Delivery": delivery_id,
            "X-GitHub-Event": body.name,
            "X-Hub-Signature-256": f"sha256={signature}",
        }
        with suppress(httpx.TransportError):
            response = client.post(self.url, content=body.text, headers=headers)
            assert response.status_code in (200, 409, 503), response.text
            if response.status_code == 200:
                return True
        self.failures += 1
        return False
