"""Make requests to the fake inbox fail."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from restante_agent import Unreachable
from tests.sdk.python.fake_inbox import FakeInbox
from tests.sdk.python.fake_responses import Reply
from tests.sdk.python.fake_server import ConnectionBroken

AccessDenial = Callable[[str, str, Any], Reply | None]


def fail_first(inbox: FakeInbox, ending: str, *replies: Reply | type[ConnectionBroken]) -> None:
    """Make the first requests to a path fail with these replies, without any effect."""
    left = list(replies)

    def before(method: str, path: str, body: Any) -> Reply | None:
        if path.endswith(ending) and left:
            reply = left.pop(0)
            if reply is ConnectionBroken:
                raise ConnectionBroken
            return reply  # type: ignore[return-value]  # An exception was raised above.
        return None

    inbox.before = before


def lose_first(inbox: FakeInbox, ending: str) -> None:
    """Apply the first request to a path, but lose its response."""
    left = [True]

    def after(method: str, path: str, reply: Reply) -> Reply | None:
        if path.endswith(ending) and left:
            left.pop()
            raise ConnectionBroken
        return None

    inbox.after = after


def pass_through(*_: object) -> None:
    return None


def unreachable(_method: str, _path: str, _body: Any) -> Reply | None:
    raise Unreachable("no answer")
