"""Draft a reply in two steps with a local model, and ask a person. No finished step is repeated.

pip install ./sdk/python openai
source instance/demo-agent.env
python examples/reviewed_reply.py
"""

import os

import openai

from restante_agent import Agent, Client, render_untrusted

MODEL = os.environ.get("MODEL", "qwen3:4b-instruct")
URL = os.environ.get("OPENAI_BASE_URL", "http://127.0.0.1:11434/v1")
OUTAGE_ERRORS = (openai.APIConnectionError, openai.InternalServerError, openai.NotFoundError)

server = openai.OpenAI(base_url=URL, api_key="unused")


def write(instructions, text):
    print(f"Calling the model: {instructions}", flush=True)
    messages = [{"role": "system", "content": instructions}, {"role": "user", "content": text}]
    completion = server.chat.completions.create(model=MODEL, messages=messages, max_tokens=300)
    return completion.choices[0].message.content


def handle(delivery):
    message = render_untrusted(delivery.event)
    draft = delivery.step("draft", lambda: write("Reply to the payload's text.", message))
    short = delivery.step("shorten", lambda: write("Shorten this text.", draft))
    review = delivery.ask("review", "approvals", {"text": "Send this reply?", "proposal": short})
    if review.decision in ("accept", "edit"):
        return {"reply": review.value}
    return {"reply": None}


if __name__ == "__main__":
    Agent(Client(), handle, outage_errors=OUTAGE_ERRORS).run()
