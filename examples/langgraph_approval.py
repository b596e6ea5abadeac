"""Pause a LangGraph graph until a person approves a refund. The program may exit while it waits.

pip install ./sdk/python langgraph langgraph-checkpoint-sqlite
source instance/demo-agent.env
python examples/langgraph_approval.py
"""

import sqlite3
from contextlib import suppress
from typing import Any, TypedDict

from langgraph.checkpoint.sqlite import SqliteSaver
from langgraph.graph import START, StateGraph
from langgraph.types import Command, interrupt
from pydantic_core import to_jsonable_python

from restante_agent import Agent, AskFailed, Client


class State(TypedDict):
    refund: Any
    answer: dict


def ask_for_approval(state: State):
    return {"answer": interrupt({"text": "Approve this refund?", "proposal": state["refund"]})}


def pay(state: State):
    answer = state["answer"]
    if answer["decision"] in ("accept", "edit"):
        print(f"Refunded {answer['value']}, approved by {answer['by']}.")
    else:
        print(f"Not refunded: {answer['decision']}.")


builder = StateGraph(State)
builder.add_sequence([ask_for_approval, pay])
builder.add_edge(START, "ask_for_approval")
connection = sqlite3.connect("instance/approvals.db", check_same_thread=False)
graph = builder.compile(checkpointer=SqliteSaver(connection))
client = Client()


def build_question(pause):
    value = to_jsonable_python(pause.value, fallback=repr, bytes_mode="base64")
    if isinstance(value, str):
        return {"text": value}
    if isinstance(value, dict) and "text" in value:
        return value
    return {"text": "Continue?", "proposal": value}


def ask_person(delivery, pause):
    with suppress(AskFailed):  # For example, the question has expired.
        answer = delivery.ask(pause.id, "approvals", build_question(pause), type="request")
        if answer.decision:  # Only a person's answer has a decision.
            by = answer.answered_by.email
            return {"decision": answer.decision, "value": answer.value, "by": by}
    return {"decision": "unanswered"}


def handle(delivery):
    config = {"configurable": {"thread_id": delivery.event_id}}
    state = graph.get_state(config)
    pauses = state.interrupts
    if not pauses or any(task.error for task in state.tasks):  # A failed node keeps its answer.
        inputs = None if state.values else {"refund": delivery.payload}
        pauses = graph.invoke(inputs, config, durability="sync").get("__interrupt__")
    while pauses:
        resume = Command(resume={pauses[0].id: ask_person(delivery, pauses[0])})
        pauses = graph.invoke(resume, config, durability="sync").get("__interrupt__")


if __name__ == "__main__":
    Agent(client, handle).run(until_empty=True)
