"""Run the framework guide's tool loop with Anthropic's client."""

from __future__ import annotations

from functools import partial

import anthropic
import pytest

from restante_agent import Reject, render_untrusted
from restante_agent.testing import get_questions, get_saved_steps, make_delivery, run_handler
from tests.docs.pages import blocks
from tests.support.paths import ROOT
from tests.support.scripted_model import Model, serve_model


class RefundingModel(Model):
    """Calls a tool, and then repeats its output. It does not stream."""

    def anthropic_events(self, request):
        if len(request["messages"]) == 1:
            call = {"type": "tool_use", "id": "toolu_1", "name": "refund", "input": {"amount": 5}}
            return {"content": [call], "stop_reason": "tool_use"}
        text = request["messages"][-1]["content"][0]["content"]
        return {"content": [{"type": "text", "text": text}], "stop_reason": "end_turn"}


@pytest.mark.parametrize(
    ("answer", "refunds"),
    [("accept", [5]), ({"decision": "edit", "value": {"amount": 3}}, [3]), ("decline", [])],
)
def test_loop_repeats_no_call_and_follows_the_answer(answer, refunds):
    page = blocks(ROOT / "docs/how-to/use-an-agent-framework.md")
    (block,) = (block for block in page if block.heading == "Use a provider's own SDK")
    model, paid, steps, answers = RefundingModel(), [], {}, {}
    with serve_model(model), anthropic.Anthropic(base_url=model.url, api_key="unused") as claude:
        program = {
            "claude": claude,
            "MODEL": "scripted",
            "TOOLS": [{"name": "refund", "input_schema": {"type": "object"}}],
            "refund": lambda amount: paid.append(amount) or "Refunded.",
            **{item.__name__: item for item in (partial, Reject, render_untrusted)},
        }
        exec(block.text, program)  # noqa: S102
        for _ in range(3):
            delivery = make_delivery(steps=steps, answers=answers)
            content, steps = run_handler(program["handle"], delivery), get_saved_steps(delivery)
            answers = dict.fromkeys(get_questions(delivery), answer)
    assert content[0]["text"] == ("Refunded." if refunds else "A person has declined.")
    assert (paid, len(model.requests)) == (refunds, 2)
