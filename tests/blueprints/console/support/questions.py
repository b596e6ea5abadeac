"""Ask questions, and answer them in the console."""

from __future__ import annotations

from typing import Any

from werkzeug.test import TestResponse

from tests.blueprints.console.support.browser import Browser
from tests.support.world import Caller

EVERY_REPORT = ["completed", "cancelled", "expired", "quarantined"]


def ask(asker: Caller, inbox: Caller, payload: Any = None, **fields: Any) -> str:
    """Publish a question that asks for every report, and return its event id."""
    payload = payload or {"text": "Deploy?", "proposal": {"version": 4}}
    (event,) = asker.publish(inbox, payload=payload, **({"report": EVERY_REPORT} | fields))
    return str(event["event_id"])


def reply(person: Browser, event_id: str, **fields: Any) -> TestResponse:
    """Submit an answer. The default is to accept."""
    form = {"csrf": person.token(), **(fields or {"decision": "accept"})}
    return person.post(f"/questions/{event_id}", form)


def ask_about_call(asker: Caller, inbox: Caller, tool: str, arguments: Any, **fields: Any) -> str:
    """Ask as `listen --approvals --folder /srv/shop` does."""
    payload = {"text": "", "proposal": arguments, "tool": tool, "folder": "/srv/shop"}
    payload |= {"diff": fields.pop("diff")} if "diff" in fields else {}
    return ask(asker, inbox, payload, **({"type": "tool.approval"} | fields))
