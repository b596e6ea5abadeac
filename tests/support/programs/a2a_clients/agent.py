"""An SDK agent that does what the text of a message says. It imports no A2A library.

Usage: python agent.py LEASE_SECONDS, with the credentials in the environment.
"""

from __future__ import annotations

import sys
from pathlib import Path

from restante_agent import Agent, Client, Delivery, Reject


def wait_for_file(delivery: Delivery, path: Path) -> object:
    """Hold the lease until the file exists. Print when the wait begins, and if it is stopped."""
    sys.stdout.write(f"Waiting for {path}\n")
    while not path.exists():
        if delivery.wait_stopped(0.05):
            sys.stdout.write(f"Stopped waiting for {path}: {delivery.stop_reason}\n")
            return None
    return {"found": path.name}


def handle(delivery: Delivery) -> object:
    text = delivery.event.payload["message"]["parts"][0]["text"]
    match text.split(" ", 1):
        case ["wait", path]:
            return wait_for_file(delivery, Path(path))
        case ["work", seconds]:
            delivery.wait_stopped(int(seconds))
            return f"Worked for {seconds} seconds."
        case ["reject", reason]:
            return Reject(reason)
        case ["ask", question]:
            return {"a2a": {"state": "TASK_STATE_INPUT_REQUIRED", "message": question}}
        case ["malformed"]:
            return {"a2a": {"artifacts": 7}}
    return {"upper": text.upper()}


if __name__ == "__main__":
    Agent(Client(), handle, concurrency=4, lease_seconds=int(sys.argv[1])).run()
