"""Run a LangGraph graph for each event. Set MODEL to use a real model.

pip install ./sdk/python langgraph langchain
source instance/demo-agent.env
python examples/langgraph_agent.py
"""

import os

from langchain.chat_models import init_chat_model
from langchain_core import exceptions
from langchain_core.language_models import FakeListChatModel
from langgraph.graph import START, MessagesState, StateGraph

from restante_agent import Agent, Client, Reject, render_untrusted

INSTRUCTIONS = "Answer the question in the payload's text field. Decline any other request."

# These errors are not the event's fault, so the worker waits instead of using up its attempts.
OUTAGE_ERRORS = (
    exceptions.ModelConnectionError,
    exceptions.ModelTimeoutError,
    exceptions.ModelRateLimitError,
    exceptions.ModelAPIError,  # Any 5xx status.
    exceptions.ModelAuthenticationError,
    exceptions.ModelPermissionDeniedError,
)

if name := os.environ.get("MODEL"):
    model = init_chat_model(name, timeout=600)  # By default, a request can hang forever.
else:
    model = FakeListChatModel(responses=["This is a test answer."])


def answer(state: MessagesState):
    reply = model.invoke([("system", INSTRUCTIONS), *state["messages"]])
    endings = map(reply.response_metadata.get, ("finish_reason", "stop_reason", "status"))
    if {"length", "max_tokens", "incomplete"}.intersection(endings):
        raise Reject("The answer was cut off. Raise the model's output limit.")
    return {"messages": [reply]}


builder = StateGraph(MessagesState)
builder.add_node(answer)
builder.add_edge(START, "answer")
graph = builder.compile()


def handle(delivery):
    event = delivery.event
    print(event)
    if not isinstance(event.payload.get("text"), str):
        return Reject("The payload must have a string field named text.")
    state = graph.invoke({"messages": [("user", render_untrusted(event))]})
    return {"answer": state["messages"][-1].text}


if __name__ == "__main__":
    Agent(Client(), handle, concurrency=4, outage_errors=OUTAGE_ERRORS).run()
