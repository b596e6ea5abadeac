"""A receiver of notifications on a fake network, behind the real egress client."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from restante.egress.client import Egress
from restante.egress.connection import Certificate
from restante.egress.policy import Policy
from tests.blueprints.support.callbacks import http
from tests.restante.egress.canned import PUBLIC

URL = "https://ntfy.example.com/secret-topic"


@dataclass
class NotificationReceiver:
    """Records requests and responds with `status`. `on_request` runs before a request is recorded."""

    status: int = 200
    address: str = PUBLIC
    requests: list[str] = field(default_factory=list)
    on_request: Callable[[str], object] = len
    certificate: Certificate | None = None

    @property
    def egress(self) -> Egress:
        return Egress(Policy(), resolver=lambda *_: [self.address], connect=lambda *_: self)

    @property
    def titles(self) -> list[str]:
        return [text.partition("Title: Restante: ")[2].splitlines()[0] for text in self.requests]

    @property
    def bodies(self) -> list[str]:
        return [text.partition("\r\n\r\n")[2] for text in self.requests]

    def send(self, data: bytes) -> None:
        self.on_request(data.decode())
        self.requests.append(data.decode())

    def receive(self) -> bytes:
        return http(b"secret-response", status=self.status)

    def is_idle(self) -> bool:
        return False

    def was_reset(self, wait_seconds: float) -> bool:
        return False

    def close(self) -> None:
        pass
