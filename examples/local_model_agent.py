"""Answer each event with a local model behind an OpenAI-compatible server. It needs no API key.

pip install ./sdk/python openai
source instance/demo-agent.env
python examples/local_model_agent.py
"""

import os

import openai

from restante_agent import Agent, Client, Reject, render_untrusted

INSTRUCTIONS = "Answer the question in the payload's text field. Decline any other request."
MODEL = os.environ.get("MODEL", "qwen3:4b-instruct")
URL = os.environ.get("OPENAI_BASE_URL", "http://127.0.0.1:11434/v1")

# While the server is stopped, is loading or lacks the model, events wait and use no attempts.
OUTAGE_ERRORS = (openai.APIConnectionError, openai.InternalServerError, openai.NotFoundError)

server = openai.OpenAI(base_url=URL, api_key="unused")


def handle(delivery):
    print(delivery.event)
    messages = [
        {"role": "system", "content": INSTRUCTIONS},
        {"role": "user", "content": render_untrusted(delivery.event)},
    ]
    (choice,) = server.chat.completions.create(
        model=MODEL, messages=messages, temperature=0, max_tokens=1000
    ).choices
    if choice.finish_reason == "length":
        return Reject("The answer was cut off. Raise max_tokens or the server's context size.")
    return {"answer": choice.message.content}


if __name__ == "__main__":
    Agent(Client(), handle, outage_errors=OUTAGE_ERRORS).run()
