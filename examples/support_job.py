"""Answer a customer: get facts from an agent, draft a reply, have a person review it, and send it.

docs/how-to/run-long-tasks.md shows how to run it.
"""

from functools import partial

from restante_agent import Agent, Client, Reject


def write(facts, wishes):
    """Stand in for a call to a model."""
    print("Writing a draft.", flush=True)
    return " ".join(["Dear customer,", facts["status"], *wishes])


def send(text, idempotency_key):
    """Stand in for a call to an email service."""
    print(f"Sent {idempotency_key}: {text}", flush=True)


def handle(delivery):
    facts = delivery.ask("facts", "researcher", delivery.payload).value
    wishes = []
    for number in range(1, 11):
        draft = delivery.step(f"draft-{number}", partial(write, facts, wishes))
        question = {"text": "Send this reply?", "proposal": draft}
        review = delivery.ask(f"review-{number}", "approvals", question)
        if review.decision in ("accept", "edit"):
            delivery.step("send", partial(send, review.value, delivery.event_id))
            return {"sent": review.value}
        if review.decision != "respond":
            return {"sent": None}
        wishes.append(review.value)
    return Reject("No draft was accepted in ten rounds.")


if __name__ == "__main__":
    Agent(Client(), handle).run()
