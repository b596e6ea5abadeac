"""Check that examples/publish_in_transaction.py publishes nothing for the order it rolls back."""

from __future__ import annotations

from pathlib import Path

from tests.docs.checkout import follow, serve_demo
from tests.docs.pages import Block

COMMANDS = """
source .venv/bin/activate
source instance/demo-producer.env
python examples/publish_in_transaction.py
source instance/demo-agent.env
restante-agent listen --print --until-empty > received
"""


def test_only_the_committed_order_has_an_event(tmp_path: Path) -> None:
    with serve_demo(tmp_path) as checkout:
        follow(checkout, [Block("", "sh", COMMANDS)])
    lines = (tmp_path / "received").read_text().splitlines()
    greeting, *orders = (line for line in lines if line.startswith("#"))
    assert greeting.startswith("#1 greeting")
    assert orders == ['#2 order.placed from demo-producer: {"order_id": 1, "item": "teapot"}']
