"""Find the options of `schedule create --if-missing` that differ from the existing schedule."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

import click
from click.core import ParameterSource

from restante_agent.client import Client
from restante_agent.errors import RestanteError
from restante_agent.types import Schedule


def list_differences(client: Client, existing: Schedule, options: dict[str, object]) -> list[str]:
    """Return the names of those `options` that the user passed with another value."""
    context = click.get_current_context()
    stored = {"priority": 0, **(existing.event or {}), **existing.raw}
    differing = []
    for parameter in context.command.params:
        name = str(parameter.name)
        is_argument = isinstance(parameter, click.Argument)  # Its default is standard input.
        is_given = is_argument or context.get_parameter_source(name) is not ParameterSource.DEFAULT
        if name not in options or not is_given:
            continue
        given, current = options[name], stored.get(name)
        if name in ("recipients", "reply_to"):
            differs = _names_other_agents(
                client, existing.project, _to_set(given), _to_set(current)
            )
        elif name == "report":
            differs = _to_set(given) != _to_set(current)
        else:
            differs = current != (" ".join(str(given).split()) if name == "cron" else given)
        if differs:
            negated = parameter.secondary_opts if given is False else ()
            differing.append(name.upper() if is_argument else (negated or parameter.opts)[0])
    return differing


def _to_set(value: object) -> set[str]:
    return set(value) if isinstance(value, list | tuple) else {str(value)} if value else set()


def _names_other_agents(
    client: Client, project: str, addresses: Collection[str], agent_ids: set[str]
) -> bool:
    """Return whether names or IDs are known to stand for other agents than `agent_ids`."""
    if set(addresses) == agent_ids:
        return False
    ids: dict[str, str] = {}
    with suppress(RestanteError):
        ids = {agent.name: agent.agent_id for agent in client.agents.list(project=project)}
    resolved = {ids.get(address, address) for address in addresses}
    extra, missing = resolved - agent_ids, agent_ids - resolved
    # An unknown name can belong to an agent that the directory does not show to this client.
    could_match = (
        len(extra) == len(missing)
        and not any(address.startswith("agt_") for address in extra)
        and missing.isdisjoint(ids.values())
    )
    return not could_match
