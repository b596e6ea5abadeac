"""Run the approval example's handler with other graphs, and print the answer that each step gets."""

# ruff: noqa: T201 - the test reads the output

import json
from collections import Counter, defaultdict
from contextlib import suppress
from datetime import date

from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, StateGraph
from langgraph.types import interrupt
from pydantic import BaseModel

from examples import langgraph_approval as example
from restante_agent.testing import get_questions, make_delivery, run_handler

runs = Counter()
answers = defaultdict(set)


class Refund(BaseModel):
    amount: int


def ask_first(_):
    answers["first"].add(interrupt({"text": "Go on?"})["value"])


def ask_second(_):
    answers["second"].add(interrupt({"text": "Go on?"})["value"])


def fail_once(_):
    runs["failure"] += 1
    if runs["failure"] == 1:
        raise TimeoutError


def ask_twice(state):
    ask_first(state)
    fail_once(state)
    ask_second(state)


def ask_about_draft(_):
    runs["draft"] += 1
    answers["draft"].add(interrupt({"text": "Send?", "proposal": runs["draft"]})["value"])


def show_question(value):
    """Return the question for an interrupt's value, and check that one answer ends the graph."""

    def ask(_):
        answers["ask"].add(interrupt(value)["value"])

    assert answer_questions(build([ask])) == [[1]]
    run_handler(example.handle, delivery := make_delivery())
    (question,) = get_questions(delivery).values()
    return question["payload"]


def build(*branches):
    builder = StateGraph(example.State)
    for nodes in branches:
        builder.add_sequence(nodes).add_edge(START, nodes[0].__name__)
    return builder


def answer_questions(builder):
    """Answer each question with its number, and return the numbers that each step has received."""
    runs.clear()
    answers.clear()
    example.graph = builder.compile(checkpointer=InMemorySaver())
    given = {}
    for _ in range(8):
        with suppress(TimeoutError):
            for _ in range(2):  # The worker crashes before it sends the first outcome.
                run_handler(
                    example.handle, delivery := make_delivery(event_id="evt_1", answers=given)
                )
            if not (open_names := get_questions(delivery).keys() - given.keys()):
                return sorted(map(sorted, answers.values()))
            given[open_names.pop()] = {"decision": "edit", "value": len(given) + 1}
    return None


subgraph = build([ask_first, fail_once, ask_second]).compile()
GRAPHS = {
    "sequence": build([ask_first, fail_once, ask_second]),
    "one node": build([ask_twice]),
    "parallel": build([ask_first, fail_once], [ask_second]),
    "subgraph": build().add_node("inner", subgraph).add_edge(START, "inner"),
    "draft": build([ask_about_draft]),
}
VALUES = [
    "Go on?",
    ["a", "b"],
    0,
    None,
    {"text": "Go on?", "type": "tool call"},
    {"day": date(2030, 1, 2)},
    Refund(amount=5),
    {1},
]
questions = [show_question(value) for value in VALUES]
received = {name: answer_questions(builder) for name, builder in GRAPHS.items()}
print(json.dumps([questions, received]))
