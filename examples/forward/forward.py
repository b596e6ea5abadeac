"""Post each event to SERVICE_URL, and wait out that service's outages.

source instance/demo-agent.env
SERVICE_URL=https://example.com/api python examples/forward/forward.py
"""

import os

import httpx2

from restante_agent import Agent, Client, Outage


def handle(delivery):
    response = httpx2.post(os.environ["SERVICE_URL"], json=delivery.payload, timeout=60)
    if response.status_code in (401, 403, 429) or response.is_server_error:
        raise Outage(f"The service returned {response.status_code}.")
    return response.raise_for_status().json()


if __name__ == "__main__":
    Agent(Client(), handle, outage_errors=(httpx2.TransportError,)).run()
