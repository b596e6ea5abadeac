"""Send a question to demo-agent, wait for the agent to finish, and print its answer.

source instance/demo-producer.env
python examples/ask.py "What is a lease?"
"""

import argparse
import json
import sys
import time

from restante_agent import Client, Publication

parser = argparse.ArgumentParser(description="Send a question to demo-agent and print its answer.")
parser.add_argument("question")
payload = {"text": parser.parse_args().question}

with Client.from_environment() as client:
    question = Publication(recipients=["demo-agent"], type="question", payload=payload)
    event_id = client.publish(question).events[0].event_id
    print(f"Published {event_id}. Waiting for the agent.")
    while (receipt := client.receipt(event_id)).status in ("pending", "scheduled", "claimed"):
        time.sleep(0.5)

if receipt.status != "completed":
    sys.exit(f"The event is {receipt.status}. Last error: {receipt.last_error}")
print(json.dumps(receipt.result, ensure_ascii=False))
