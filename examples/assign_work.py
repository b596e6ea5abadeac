"""Assign a task to any agent that can review, and wait for the result.

Start the demo server with `make serve`, and start an agent with the capability `review` (see
docs/how-to/pass-work-between-agents.md#assign-work-by-capability). Then run:

    source .venv/bin/activate
    source instance/demo-producer.env
    python examples/assign_work.py
"""

from restante_agent import Client

task = {"text": "Ship it."}

with Client() as client:
    assignment = client.assignments.create(task, capability="review", deadline_seconds=300)
    print("Routing:", assignment.routing[0].reason)
    print("Result:", repr(client.wait_for_result(assignment.assignment_id, timeout=300)))
