"""Resolve the agent names and ids with which a request addresses its events."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.errors import RecipientRefused, TurnConflict
from restante.storage.ids import Prefix, decode_id, encode_id
from restante.storage.tables.accounts import principal


def resolve_addresses(
    session: Session, tenant_id: bytes, addresses: Iterable[str]
) -> dict[str, bytes]:
    """Map each agent name or public id to an agent id. Only names need a query.

    An unknown name maps to an id that no agent has. The recipient check then treats it exactly like
    an agent that the producer may not reach, so the response does not reveal which names exist.
    """
    decoded = {text: decode_id(Prefix.AGENT, text) for text in addresses}
    names = sorted(text for text, agent_id in decoded.items() if agent_id is None)
    by_name: dict[str, bytes] = {}
    if names:
        query = select(principal.c.name, principal.c.principal_id).where(
            principal.c.tenant_id == tenant_id,
            principal.c.kind == "agent",
            principal.c.name.in_(names),
        )
        by_name = {row.name: row.principal_id for row in session.connection().execute(query)}
    return {
        text: agent_id or by_name.get(text) or hashlib.sha256(text.encode()).digest()[:16]
        for text, agent_id in decoded.items()
    }


@contextmanager
def report_addresses_as_given(agent_ids: Mapping[str, bytes]) -> Iterator[None]:
    """Make RecipientRefused errors list the request's own addresses instead of the resolved ids."""

    def restate(error: RecipientRefused) -> RecipientRefused:
        refused = set(error.members["recipients"])
        resolved = {text: encode_id(Prefix.AGENT, raw) for text, raw in agent_ids.items()}
        given = {text for text, public_id in resolved.items() if public_id in refused}
        return RecipientRefused(recipients=sorted(given | (refused - set(resolved.values()))))

    try:
        yield
    except RecipientRefused as error:
        raise restate(error) from None
    except TurnConflict as conflict:
        conflict.failures = [
            (part, index, restate(error) if isinstance(error, RecipientRefused) else error)
            for part, index, error in conflict.failures
        ]
        raise
