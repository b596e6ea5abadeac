"""The API that an agent uses for its own inbox, under `/api/v1/agents/<agent_id>`.

Read `claim` and `settle` first: an agent claims events, processes them and then settles them.
Importing the modules registers their routes. A view's function name is its OpenAPI operation ID,
and a model's name and docstring appear in the OpenAPI document.
"""

from blueprints.agents import (  # noqa: F401 - The import registers their routes.
    callbacks,
    claim,
    memory,
    read,
    settle,
    stream,
    turn,
)
from blueprints.agents.blueprint import EventConverter, KeyConverter, agents

__all__ = ["EventConverter", "KeyConverter", "agents"]
