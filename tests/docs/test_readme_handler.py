"""Run the README's handler on the demo, and answer its question in the console."""

from __future__ import annotations

import json
import re
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from restante_agent import Agent, Ask
from restante_agent.testing import make_delivery
from tests.docs.checkout import serve_demo
from tests.docs.pages import blocks
from tests.docs.review_tutorial import sign_in, start_script
from tests.end_to_end.browser.live_demo import reload_until_visible
from tests.support.paths import ROOT

QUESTION, REPLY = "Send this reply?", "Hello to you too."
BLOCKS = list(blocks(ROOT / "README.md"))
(PROGRAM,) = (block for block in BLOCKS if block.language == "python")


def test_handler_asks_first_and_replies_only_if_accepted(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(Agent, "run", lambda _: None)
    names: dict[str, Any] = {}
    exec(PROGRAM.text, names)  # noqa: S102 - The README's own example.
    handle = names["handle"]
    asked = handle(make_delivery({}))
    assert asked == Ask("approvals", {"text": QUESTION, "proposal": REPLY})
    assert handle(make_delivery({}, answer="accept", question=asked)) == {"reply": REPLY}
    assert handle(make_delivery({}, answer="decline", question=asked)) == {"reply": None}
    _, accepted, declined = capsys.readouterr().out.splitlines()
    assert REPLY in accepted
    assert "decline" in declined


@pytest.mark.long_simulation(reason="starts a demo, an agent and a browser")
def test_handler_completes_the_event_with_the_accepted_reply(tmp_path: Path) -> None:
    command = BLOCKS[BLOCKS.index(PROGRAM) + 1]
    (tmp_path / PROGRAM.options["file"]).write_text(PROGRAM.text)
    with serve_demo(tmp_path) as checkout, ExitStack() as stack:
        start_script(stack, checkout, command.text)
        phone = sign_in(stack, checkout)
        page = phone.page
        page.goto("/questions")
        reload_until_visible(page.get_by_role("link", name=QUESTION))
        phone.accept("/questions", QUESTION, REPLY)

        page.goto("/events?recipient=demo-agent&status=completed")
        link = reload_until_visible(page.get_by_role("link", name="Welcome")).get_attribute("href")
        (event_id,) = re.findall(r"evt_\w+", link or "")
        show = f". instance/demo-producer.env; .venv/bin/restante-agent receipt {event_id} --json"
        receipt = start_script(stack, checkout, show)
        assert receipt.popen.wait(60) == 0
        assert json.loads(receipt.log.read_text())["result"] == {"reply": REPLY}
