"""Send a question to demo-agent, wait for the agent to finish, and print its answer.

source instance/demo-producer.env
python examples/ask.py "What is a lease?"
"""

import argparse
import json
import sys

from restante_agent import AskFailed, Client

parser = argparse.ArgumentParser(description="Send a question to demo-agent and print its answer.")
parser.add_argument("question")
payload = {"text": parser.parse_args().question}

print("Waiting for the agent.")
with Client() as client:
    try:
        answer = client.ask("demo-agent", payload, type="question", timeout=None)
    except AskFailed as error:
        sys.exit(str(error))
print(json.dumps(answer))
