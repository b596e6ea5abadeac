"""The API that an agent uses for its own inbox. Importing the modules registers their routes."""

from blueprints.agents import (
    callbacks,
    claim,
    memory,
    read,
    settle,
    signing_keys,
    state,
    stream,
    turn,
)
from blueprints.agents.blueprint import EventConverter, KeyConverter, agents

__all__ = [
    "EventConverter",
    "KeyConverter",
    "agents",
    "callbacks",
    "claim",
    "memory",
    "read",
    "settle",
    "signing_keys",
    "state",
    "stream",
    "turn",
]
