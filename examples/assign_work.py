"""Assign a task to any agent that can translate, and wait for the result.

Start the demo server with `make serve`, and start an agent with the capability `translate` (see
docs/how-to/assign-work.md). Then run:

    source .venv/bin/activate
    source instance/demo-producer.env
    python examples/assign_work.py
"""

import os
import time

import httpx2  # The Python SDK installs this HTTP client. Any other client works too.

task = {
    "project": "demo",
    "capability": "translate",
    "payload": {"text": "Good morning", "language": "fr"},
    "deadline_seconds": 300,
}

with httpx2.Client(base_url=os.environ["RESTANTE_URL"]) as http:
    credentials = os.environ["RESTANTE_CLIENT_ID"], os.environ["RESTANTE_CLIENT_SECRET"]
    response = http.post(
        "/oauth/token", auth=credentials, data={"grant_type": "client_credentials"}
    )
    http.headers["Authorization"] = f"Bearer {response.raise_for_status().json()['access_token']}"

    assignment = http.post("/api/v1/assignments", json=task).raise_for_status().json()
    print("Routing:", assignment["routing"][0]["reason"])

    while assignment["state"] == "assigned":
        time.sleep(1)
        response = http.get(f"/api/v1/assignments/{assignment['assignment_id']}")
        assignment = response.raise_for_status().json()

print("State:", assignment["state"])
print("Result:", assignment["result"])
