"""Assign a task to any agent that can translate, and wait for the result.

Start the demo server with `make serve`, and start an agent with the capability `translate` (see
docs/how-to/assign-work.md). Then run:

    source .venv/bin/activate
    source instance/demo-producer.env
    python examples/assign_work.py
"""

import os
import sys
import time

import httpx2  # The Python SDK installs this HTTP client. Any other client works too.

if "RESTANTE_CLIENT_ID" not in os.environ:
    sys.exit("No credentials were found. Run `source instance/demo-producer.env` first.")

task = {
    "project": "demo",
    "capability": "translate",
    "payload": {"text": "Good morning", "language": "fr"},
    "deadline_seconds": 300,
}


def exit_on_error(response):
    if response.is_error:
        sys.exit(f"The server returned {response.status_code}: {response.read().decode()}")


hooks = {"response": [exit_on_error]}
with httpx2.Client(base_url=os.environ["RESTANTE_URL"], event_hooks=hooks) as http:
    credentials = os.environ["RESTANTE_CLIENT_ID"], os.environ["RESTANTE_CLIENT_SECRET"]
    response = http.post(
        "/oauth/token", auth=credentials, data={"grant_type": "client_credentials"}
    )
    http.headers["Authorization"] = f"Bearer {response.json()['access_token']}"

    assignment = http.post("/api/v1/assignments", json=task).json()
    print("Routing:", assignment["routing"][0]["reason"])

    while assignment["state"] == "assigned":
        time.sleep(1)
        response = http.get(f"/api/v1/assignments/{assignment['assignment_id']}")
        assignment = response.json()

print("State:", assignment["state"])
print("Result:", assignment["result"])
