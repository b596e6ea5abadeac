"""A fake resolver and connections that replay responses and record calls."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from restante.egress.addresses import Address
from restante.egress.client import Egress
from restante.egress.connection import Connection, Deadline
from restante.egress.errors import CallFailed, FailureCause
from restante.egress.policy import Policy
from restante.egress.url import Target
from tests.support.clock import FakeClock

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
PUBLIC = "93.184.215.14"


class FakeResolver:
    """A resolver that returns (or raises) the given results in order and repeats the last."""

    def __init__(self, answers: Sequence[Sequence[str]], *, error: str | None = None) -> None:
        self._answers = answers
        self._error = error
        self.asked: list[str] = []

    def __call__(
        self, host: str, port: int, seconds: float, tenant_id: bytes = b""
    ) -> Sequence[str]:
        self.asked.append(host)
        if self._error is not None:
            raise CallFailed(FailureCause.LOOKUP, self._error)
        return self._answers[min(len(self.asked), len(self._answers)) - 1]


class CannedLine:
    """A connection that returns the given chunks and then ends."""

    certificate = None

    def __init__(self, *pieces: bytes) -> None:
        self._pieces = list(pieces)
        self.sent = b""
        self.closed = False

    def send(self, data: bytes) -> None:
        self.sent += data

    def receive(self) -> bytes:
        return self._pieces.pop(0) if self._pieces else b""

    def is_idle(self) -> bool:
        return False

    def was_reset(self, wait_seconds: float) -> bool:
        return False

    def close(self) -> None:
        self.closed = True


class FakeDialer:
    """A dialer that records addresses and fails the first `refusing` attempts with `cause`."""

    def __init__(
        self, *answers: bytes, refusing: int = 0, cause: FailureCause = FailureCause.CONNECT
    ) -> None:
        self._answers = answers or (OK,)
        self._cause = cause
        self._refusing = refusing
        self.addresses: list[str] = []
        self.lines: list[CannedLine] = []

    def __call__(self, address: Address, target: Target, deadline: Deadline) -> Connection:
        self.addresses.append(str(address))
        if len(self.addresses) <= self._refusing:
            raise CallFailed(self._cause, "as it was told")
        line = CannedLine(self._answers[min(len(self.lines), len(self._answers) - 1)])
        self.lines.append(line)
        return line


def canned(
    policy: Policy | None = None,
    *,
    names: FakeResolver | None = None,
    dial: FakeDialer | None = None,
) -> Egress:
    """Return an egress client that uses no network."""
    return Egress(
        policy or Policy(),
        resolver=names or FakeResolver([[PUBLIC]]),
        connect=dial or FakeDialer(),
        clock=FakeClock(),
    )


def answer_of(case: dict[str, Any]) -> bytes:
    (response,) = case.get("responses", [{}])
    fields = dict(response.get("headers", {}))
    if "location" in response:
        fields["Location"] = response["location"]
    lines = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
    return OK.replace(b"200 OK\r\n", f"{response.get('status', 200)} X\r\n{lines}".encode())
