"""A client in its own process, so that it can be killed.

Run it with `python -m tests.simulations.chaos.client_process FILE`.

FILE holds the client's configuration as JSON. `SystemUnderTest.start_client` writes it.
"""

from __future__ import annotations

import json
import random
import sys
from pathlib import Path

from tests.simulations.chaos.agent import Consumer, Reader
from tests.simulations.chaos.client import RecordingClient
from tests.simulations.chaos.history import Journal, calls, read_lines
from tests.simulations.chaos.producer import Sender, draw_webhook_request, last_round, produce
from tests.simulations.chaos.triage import triage


def main() -> None:
    config = json.loads(Path(sys.argv[1]).read_text())
    file, stop = Path(config["journal"]), Path(config["stop"]).exists
    journal = Journal(file)

    def caller(name: str = config["name"]) -> RecordingClient:
        draw = random.Random(f"{config['seed']} {config['start']} {name}")
        return RecordingClient(config | {"name": name}, journal, draw)

    if config["role"] == "producer":
        senders = [
            Sender(caller(f"{config['name']}.{number}"), config["seed"], config["agents"])
            for number in range(config["connections"])
        ]
        if agents := config["webhook_agents"]:
            connection = caller(f"{config['name']}.webhooks")
            senders.append(Sender(connection, config["seed"], agents, draw_webhook_request))
        produce(senders, last_round(calls(read_lines(file))), config["gap_seconds"], stop)
    elif config["role"] == "consumer":
        Consumer(caller(), config["client_id"], config["agents"], config["slow_share"]).work()
    elif config["role"] == "operator":
        triage(caller(), stop)
    else:
        Reader(caller(), config["client_id"]).work()


if __name__ == "__main__":
    main()
