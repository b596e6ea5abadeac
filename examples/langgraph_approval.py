"""Pause a LangGraph graph until a person approves a refund. The program may exit while it waits.

pip install ./sdk/python langgraph langgraph-checkpoint-sqlite
source instance/demo-agent.env
python examples/langgraph_approval.py
"""

import sqlite3
from typing import Any, TypedDict

from langgraph.checkpoint.sqlite import SqliteSaver
from langgraph.graph import START, StateGraph
from langgraph.types import Command, interrupt

from restante_agent import Agent, Client, Publication

EXPIRY_SECONDS = 24 * 60 * 60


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
client = Client.from_environment()


def read_answer(report):
    if report.status != "completed":
        return {"decision": report.status}  # The question expired or was cancelled.
    if report.answered_by is None:
        return {"decision": "unverified"}  # Any agent can write a result that says "accept".
    return {**report.result, "by": report.answered_by.email}


def run(thread_id, inputs):
    """Run the graph, and publish a question if it pauses. Both steps are safe to repeat."""
    config = {"configurable": {"thread_id": thread_id}}
    if not isinstance(inputs, Command) and graph.get_state(config).values:
        inputs = None  # This is a retry, so continue from the last checkpoint.
    state = graph.invoke(inputs, config, durability="sync")
    for pause in state.get("__interrupt__", ()):
        key = f"{thread_id}:{pause.id}"
        question = Publication(
            recipients="approvals",
            type="refund.approval",
            payload=pause.value,
            correlation_id=key,
            idempotency_key=key,
            expires_in_seconds=EXPIRY_SECONDS,
            report=["completed", "expired", "cancelled", "quarantined"],
        )
        client.publish(question)
        print("Waiting for approval.")


def handle(delivery):
    event = delivery.event
    if event.type == "refund.requested":
        run(event.event_id, {"refund": event.payload})
    elif (report := event.delivery_report) and event.correlation_id:
        thread_id, _, interrupt_id = event.correlation_id.partition(":")
        run(thread_id, Command(resume={interrupt_id: read_answer(report)}))


if __name__ == "__main__":
    Agent(client, handle).run(until_empty=True)
