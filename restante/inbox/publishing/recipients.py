"""Look up and check a publication's project and recipients.

A valid recipient is an agent of the producer's tenant that is not removed and may read or claim in
the project. Requests address an agent by its name or its public id.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from typing import NamedTuple

from sqlalchemy import bindparam, select
from sqlalchemy.orm import Session

from restante.accounts.names import derive_unknown_id
from restante.accounts.projects import map_receiving_scopes
from restante.context import context
from restante.errors import RecipientRefused, RestanteError, TurnConflict, ValidationFailed
from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.events.publication import Publication
from restante.members.answered_inboxes import APPROVALS
from restante.models.accounts import Client, GrantedScope, Tenant
from restante.permissions.principal import CachedProject, Principal
from restante.permissions.scopes import ScopeAction, TenantScope
from restante.storage.clock import clock_offset, utc_now
from restante.storage.statements import CompiledStatement

_NO_QUESTION_INBOX = (
    "A recipient does not exist or has no access to the project. To ask a person, send the question "
    "to a question inbox. The directory of agents lists those, and a tenant admin can create one."
)


class RecipientRow(NamedTuple):
    """An agent with its limits, and one of its matching scopes if it has any."""

    principal_id: bytes
    name: str
    scope: str | None
    max_pending: int | None
    tenant_limit: int | None
    now: datetime


@dataclass(slots=True)
class Recipients:
    """The agents of one tenant that a lookup found.

    Attributes:
        ids: Agent ids by name.
        projects: The slugs in which each agent may receive events. `*` stands for all projects.
        limits: `max_pending` by agent id.
        tenant_limit: The tenant's `max_pending`, if it has one.
        now: The database's time, if the lookup found any agent.
    """

    ids: dict[str, bytes] = field(default_factory=dict)
    projects: dict[bytes, set[str]] = field(default_factory=dict)
    limits: dict[bytes, int] = field(default_factory=dict)
    tenant_limit: int | None = None
    now: datetime = datetime.min  # noqa: DTZ901 - Database times are naive UTC.

    def resolve(self, addresses: Iterable[str]) -> dict[str, bytes]:
        """Map each agent name or public id to an agent id.

        An unknown name maps to an id that no agent has. `check` then treats it exactly like an
        agent that the producer may not reach, so the response does not reveal which names exist.
        """
        return {
            text: decode_id(Prefix.AGENT, text) or self.ids.get(text) or derive_unknown_id(text)
            for text in addresses
        }

    def can_receive(self, agent_id: bytes, slug: str) -> bool:
        """Return whether the agent was found and may receive events in the project."""
        slugs = self.projects.get(agent_id, ())
        return slug in slugs or "*" in slugs

    def check(self, publications: Sequence[Publication]) -> None:
        """Raise RecipientRefused for invalid recipients and `reply_to` agents, without saying why."""
        invalid = {each.reply_to for each in publications if each.reply_to} - self.projects.keys()
        invalid.update(
            agent_id
            for publication in publications
            for agent_id in publication.recipients
            if not self.can_receive(agent_id, publication.project)
        )
        if invalid:
            public_ids = sorted(encode_id(Prefix.AGENT, agent_id) for agent_id in invalid)
            raise RecipientRefused(recipients=public_ids)


def get_inbox_limit(session: Session, own_limit: int | None) -> int:
    """Return the `max_pending` that applies to an agent. Its own limit can only lower the server's."""
    server_limit = context(session).limits.max_pending
    return server_limit if own_limit is None else min(own_limit, server_limit)


def load_recipients(
    session: Session, tenant_id: bytes, addresses: Iterable[str | bytes], slugs: Collection[str]
) -> Recipients:
    """Look up a tenant's agents, with one query for ids and one for names.

    Args:
        session: The open transaction.
        tenant_id: Agents of other tenants are not found.
        addresses: Agent names, public ids or raw ids.
        slugs: The projects to check each agent's access to.
    """
    wanted = set(map(_parse_address, addresses))
    slug_by_scope = map_receiving_scopes(slugs)
    values = {"tenant": tenant_id, "scopes": list(slug_by_scope)}
    rows: list[RecipientRow] = []
    for statement, kind in ((_BY_ID, bytes), (_BY_NAME, str)):
        if keys := [address for address in wanted if isinstance(address, kind)]:
            rows += statement.rows(session, values | {"keys": keys})
    if not rows:
        return Recipients()
    first = rows[0]  # All rows have the same tenant.
    found = Recipients(tenant_limit=first.tenant_limit, now=first.now + clock_offset(session))
    for row in rows:
        found.ids[row.name] = row.principal_id
        found.limits[row.principal_id] = get_inbox_limit(session, row.max_pending)
        projects = found.projects.setdefault(row.principal_id, set())
        if row.scope is not None:
            projects.add(slug_by_scope[row.scope])
    return found


def _parse_address(address: str | bytes) -> str | bytes:
    """Return the raw id for a public id, and any other address unchanged."""
    return address if isinstance(address, bytes) else decode_id(Prefix.AGENT, address) or address


def check_recipients(
    session: Session, producer: Principal, publications: Sequence[Publication]
) -> Recipients:
    """Look up and check the recipients and `reply_to` agents. Raises RecipientRefused."""
    named = {agent_id for each in publications for agent_id in (*each.recipients, each.reply_to)}
    slugs = {publication.project for publication in publications}
    found = load_recipients(session, producer.tenant_id, filter(None, named), slugs)
    found.check(publications)
    return found


def resolve_addresses(
    session: Session, tenant_id: bytes, addresses: Collection[str]
) -> dict[str, bytes]:
    """Map agent names and public ids to ids, like `Recipients.resolve`. Only names need a query."""
    names = [text for text in addresses if decode_id(Prefix.AGENT, text) is None]
    return load_recipients(session, tenant_id, names, ()).resolve(addresses)


@contextmanager
def report_addresses_as_given(agent_ids: Mapping[str, bytes]) -> Iterator[None]:
    """Make the block's RecipientRefused errors name the request's own addresses instead of ids."""

    def restate(error: RestanteError) -> RestanteError:
        if not isinstance(error, RecipientRefused):
            return error
        refused = set(error.members["recipients"])
        resolved = {text: encode_id(Prefix.AGENT, raw) for text, raw in agent_ids.items()}
        given = {text for text, public_id in resolved.items() if public_id in refused}
        means_person = any(text == APPROVALS or "@" in text for text in given)
        return RecipientRefused(
            _NO_QUESTION_INBOX if means_person else None,
            recipients=sorted(given | (refused - set(resolved.values()))),
        )

    try:
        yield
    except RecipientRefused as error:
        raise restate(error) from None
    except TurnConflict as turn:
        turn.failures = [(part, index, restate(error)) for part, index, error in turn.failures]
        raise


def authorize_project(producer: Principal, publication: Publication, pointer: str) -> CachedProject:
    """Return a publication's project, after checking that the producer may publish in it.

    Raises:
        InsufficientScope: The producer may not publish in the project.
        ValidationFailed: The producer may publish in the whole tenant, but the project does not
            exist.
    """
    if (
        TenantScope.EVENTS_PUBLISH in producer.scopes
        and publication.project not in producer.projects
    ):
        raise ValidationFailed.at(
            f"{pointer}/project",
            f"is {publication.project[:64]!r}, which is not a project in this tenant. Check the "
            "slug, or create the project.",
        )
    return producer.require(ScopeAction.PUBLISH, publication.project)


_SELECT_AGENTS = (
    select(
        Client.principal_id,
        Client.name,
        GrantedScope.scope,
        Client.max_pending,
        Tenant.max_pending.label("tenant_limit"),
        utc_now().label("now"),
    )
    .join(Tenant, Tenant.tenant_id == Client.tenant_id)
    .outerjoin(
        GrantedScope,
        (GrantedScope.principal_id == Client.principal_id)
        & GrantedScope.scope.in_(bindparam("scopes", expanding=True)),
    )
    .where(
        Client.tenant_id == bindparam("tenant"),
        Client.kind == "agent",
        Client.status != "removed",
    )
)
_KEYS = bindparam("keys", expanding=True)  # type: ignore[var-annotated]
_BY_ID = CompiledStatement(_SELECT_AGENTS.where(Client.principal_id.in_(_KEYS)), RecipientRow)
_BY_NAME = CompiledStatement(_SELECT_AGENTS.where(Client.name.in_(_KEYS)), RecipientRow)
