"""Ask questions, and answer them in the console."""

from __future__ import annotations

from typing import Any

from werkzeug.test import TestResponse

from tests.blueprints.console.support.browser import Browser
from tests.blueprints.console.support.html import Element
from tests.blueprints.support.events import EVERY_REPORT
from tests.support.world import Caller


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


def request_question_inbox(agent: Caller) -> Any:
    response = agent.post("question-inbox")
    assert response.status_code == 200, response.text
    return response.json


def find_inbox(agent: Caller) -> Caller:
    return Caller(agent.client, request_question_inbox(agent)["agent_id"], "")


def read_blocks(panel: Element) -> list[tuple[str, str]]:
    return [(block.attributes["class"].split()[1], block.raw) for block in panel.all("pre")]
