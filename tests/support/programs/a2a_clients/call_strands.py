"""Print the answer that Strands gets. Usage: python call_strands.py AGENT_URL TEXT, with $TOKEN."""

import os
import sys

import httpx
from a2a.client import ClientConfig
from strands.agent.a2a_agent import A2AAgent

http = httpx.AsyncClient(headers={"Authorization": f"Bearer {os.environ['TOKEN']}"})
agent = A2AAgent(sys.argv[1], client_config=ClientConfig(httpx_client=http))
sys.stdout.write(str(agent(sys.argv[2])))
