"""Create, read, change and delete sources. Every change is audited.

A source belongs to its tenant. It keeps working if the service or member that created it is
disabled or removed.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from sqlalchemy import Select, func, select
from sqlalchemy.orm import Session, joinedload, selectinload, with_expression

from restante import errors
from restante.accounts import caps
from restante.accounts.admin import AdminCaller
from restante.accounts.default_project import find_only_project
from restante.accounts.names import check_name, resolve_agent_id
from restante.accounts.projects import load_projects
from restante.audit.entries import Action
from restante.ids import Prefix, decode_id, encode_id, new_id
from restante.inbox.publishing.recipients import load_recipients
from restante.models.accounts import Tenant
from restante.models.sources import Scheme, Source, SourceSecret
from restante.permissions.roles import Permission
from restante.permissions.scopes import TenantScope
from restante.sources import counts
from restante.sources import secrets as source_secrets
from restante.sources.places import check_header, check_place, check_pointer
from restante.sources.providers import PROVIDERS
from restante.sources.type_filter import check_patterns
from restante.storage.clock import database_now
from restante.storage.loading import fetch_one, get_or_raise
from restante.storage.pagination import Page, fetch_page
from restante.storage.tenant_status import not_suspended
from restante.storage.transaction import retry_on_duplicate

MAX_RECIPIENTS = 100


_PLACES = ("type_from", "id_from", "title_from")
_OPTIONAL_SETTINGS: Mapping[str, Callable[[str, Any], Any]] = {
    "types": check_patterns,
    "supersede_types": lambda name, patterns: check_patterns(name, patterns) if patterns else None,
    "ordering_key_pointer": check_pointer,
    "include_own_messages": lambda _, value: bool(value),
    "allow_loops": lambda _, value: bool(value),
    "signature_header": check_header,
    **dict.fromkeys(_PLACES, check_place),
}
"""The rule of each optional setting. Given its name and value, it returns the value to store."""


def create_source(
    session: Session,
    admin: AdminCaller,
    secrets: source_secrets.SourceSecrets,
    *,
    name: str,
    recipients: Sequence[str],
    scheme: Scheme,
    secret: str | None,
    project: str | None = None,
    **settings: Any,
) -> Source:
    """Create a source. `recipients` are agent names or public ids.

    `project` can be None if the tenant has exactly one.
    `secret` can be None, because some providers issue it only after they have been given the URL.
    `settings` are any of `_OPTIONAL_SETTINGS`, and `newest_only` (see `_expand_newest_only`).

    Raises:
        ValidationFailed: A field is invalid, the name is taken or the project does not exist.
        RecipientRefused: A recipient does not exist or has no access to the project.
        LimitReached: The tenant has reached its limit of sources.
    """
    _require_write_and_publish(admin)
    if secret is not None:
        source_secrets.check_secret(scheme, secret)
    if project is None:
        project = find_only_project(session, admin.tenant_id)
    if project is None:
        raise errors.ValidationFailed.at(
            "/project", "is required unless the tenant has exactly one project"
        )
    source_id, now = new_id(), database_now(session)
    settings |= {"name": name, "project": project, "recipients": recipients}
    _expand_newest_only(scheme, settings, ())
    settings.setdefault("supersede_types", PROVIDERS[scheme].firing_types)
    caps.lock_tenant_row(session, admin.tenant_id)
    values = _build_values(session, admin.tenant_id, source_id, settings)
    _check_places(scheme, values)
    caps.SOURCES.reserve(session, admin.tenant_id, Source.__table__)
    values |= {"source_id": source_id, "tenant_id": admin.tenant_id, "scheme": scheme}
    session.add(Source(created_at=now, updated_at=now, **values))
    with retry_on_duplicate():  # The next attempt finds that the name is taken.
        session.flush()
    if secret is not None:
        secrets.add(session, source_id, secret, now=now)
    counts.create_counts(session, source_id)
    created = get_source(session, admin, encode_id(Prefix.SOURCE, source_id))
    reason = f"{name}, {scheme}, project {project}"
    admin.record(session, Action.SOURCE_CREATE, created.public_id, reason=reason)
    return created


def update_source(
    session: Session,
    admin: AdminCaller,
    secrets: source_secrets.SourceSecrets,
    public_id: str,
    *,
    secret: str | None = None,
    revoke_old_secrets: bool = False,
    **changes: Any,
) -> Source:
    """Change the given settings of a source.

    Args:
        session: The open transaction.
        admin: The caller.
        secrets: The store for secrets.
        public_id: The source.
        secret: A new secret. The current one stays valid for 24 hours.
        revoke_old_secrets: Whether replaced secrets stop working at once.
        **changes: Any of `name`, `project`, `recipients` and `_OPTIONAL_SETTINGS`. None clears an
            optional setting.

    Raises:
        NotFound: The tenant has no such source.
        ValidationFailed: See `create_source`.
        RecipientRefused: See `create_source`. A new project must suit the current recipients.
    """
    _require_write_and_publish(admin)
    current, now = _get_source(session, admin, public_id, locked=True), database_now(session)
    _expand_newest_only(current.scheme, changes, current.supersede_types)
    changed = sorted(changes)
    if "project" in changes or "recipients" in changes:
        changes.setdefault("project", current.project.slug)
        changes.setdefault("recipients", current.recipients)
    values = _build_values(session, admin.tenant_id, current.id, changes)
    _check_places(
        current.scheme, {name: getattr(current, name) for name in _OPTIONAL_SETTINGS} | values
    )
    if secret is not None:
        source_secrets.check_secret(current.scheme, secret)
        secrets.add(session, current.id, secret, now=now)
        changed.append("secret")
    if revoke_old_secrets:
        source_secrets.delete_secrets(session, current.id, keep_current=True)
        changed.append("old secrets revoked")
    if changed:
        current.updated_at = now
        for name, value in values.items():
            setattr(current, name, value)
        with retry_on_duplicate():  # The next attempt finds that the name is taken.
            session.flush()
        admin.record(session, Action.SOURCE_UPDATE, current.public_id, reason=", ".join(changed))
    return get_source(session, admin, public_id)


def compare_settings(
    session: Session, source: Source, settings: Mapping[str, Any]
) -> dict[str, bool]:
    """Return for each setting of `create_source` whether a source has it. An invalid one differs."""
    newest_types = PROVIDERS[source.scheme].push_types + PROVIDERS[source.scheme].firing_types

    def matches(name: str, value: Any) -> bool:
        if name == "project":
            return bool(value == source.project.slug)
        if name == "recipients":
            ids = (resolve_agent_id(session, source.tenant_id, text) for text in value)
            public_ids = (encode_id(Prefix.AGENT, raw) for raw in ids)
            return all(map(str.isprintable, value)) and set(public_ids) == set(source.recipients)
        if name == "newest_only":
            return bool(newest_types) and set(newest_types) <= set(source.supersede_types or ())
        if name == "supersede_types" and settings.get("newest_only"):
            value = [*value, *newest_types]
        wanted, stored = _OPTIONAL_SETTINGS[name](name, value), getattr(source, name)
        if isinstance(wanted, tuple):
            return set(wanted) == set(stored or ())
        return (wanted or None) == (stored or None)

    results = dict.fromkeys(settings, False)
    for name, value in settings.items():
        with suppress(errors.ValidationFailed):
            results[name] = matches(name, value)
    return results


def delete_source(session: Session, admin: AdminCaller, public_id: str) -> None:
    """Delete a source with its secrets and counts, or raise NotFound. Its events are kept."""
    admin.require(Permission.SOURCES_WRITE)
    current = _get_source(session, admin, public_id, locked=True)
    source_secrets.delete_secrets(session, current.id)
    counts.delete_counts(session, current.id)
    session.delete(current)
    session.flush()
    admin.record(session, Action.SOURCE_DELETE, current.public_id, reason=current.name)


def get_source(
    session: Session, admin: AdminCaller, public_id: str, *, locked: bool = False
) -> Source:
    """Return one of the tenant's sources, or raise NotFound. `locked` locks it for an update."""
    admin.require(Permission.SOURCES_READ)
    return _get_source(session, admin, public_id, locked=locked)


def find_source_by_name(session: Session, admin: AdminCaller, name: str) -> Source | None:
    """Return the tenant's source with this name, or None."""
    admin.require(Permission.SOURCES_READ)
    found = session.scalar(_select_sources(session, admin).where(Source.name == name))
    # Compare again, because utf8mb4_bin ignores trailing spaces.
    return found if found and found.name == name else None


def list_sources(
    session: Session, admin: AdminCaller, *, limit: int, token: str | None = None
) -> Page[Source]:
    """Return a page of the tenant's sources, sorted by name."""
    admin.require(Permission.SOURCES_READ)
    list_key = ("sources", admin.tenant_id.hex())
    query = _select_sources(session, admin)
    page = fetch_page(session, query, list_key, by=Source.name, limit=limit, token=token)
    return page.map(lambda row: row[0])


def list_sources_of(session: Session, admin: AdminCaller, agent_id: str) -> list[Source]:
    """Return the sources that have the agent with this public id as a recipient, sorted by name."""
    admin.require(Permission.SOURCES_READ)
    query = select(Source).filter_by(tenant_id=admin.tenant_id).order_by(Source.name)
    return [source for source in session.scalars(query) if agent_id in source.recipients]


def load_receiving_source(session: Session, source_id: bytes) -> Source:
    """Return the source that a delivery is addressed to. Raises NotFound or TenantSuspended."""
    rules = select(Tenant.redacted_paths).where(Tenant.tenant_id == Source.tenant_id)
    query = select(Source, not_suspended(Source).label("may_receive")).options(
        joinedload(Source.project), with_expression(Source.redacted_paths, rules.scalar_subquery())
    )
    row = fetch_one(session, query.where(Source.source_id == source_id))
    if not row.may_receive:
        raise errors.TenantSuspended
    source: Source = row[0]
    return source


def describe_refused_recipients(error: errors.RecipientRefused) -> str:
    """Return a field error for an administrator, which names the agents and the remedy."""
    return (
        f"{', '.join(map(repr, error.members['recipients']))} cannot receive events in this "
        "project. Check that each agent exists and has the project's read or claim scope"
    )


def _require_write_and_publish(admin: AdminCaller) -> None:
    """Require the publish scope too, because a caller that knows a source's secret can publish."""
    admin.require(Permission.SOURCES_WRITE)
    if admin.role is None and TenantScope.EVENTS_PUBLISH not in admin.scopes:
        raise errors.InsufficientScope(TenantScope.EVENTS_PUBLISH)


def _get_source(session: Session, admin: AdminCaller, public_id: str, *, locked: bool) -> Source:
    has_id = Source.source_id == decode_id(Prefix.SOURCE, public_id)
    if locked:
        lock = select(Source.source_id).where(has_id, Source.tenant_id == admin.tenant_id)
        fetch_one(session, lock.with_for_update())
    return get_or_raise(session, _select_sources(session, admin).where(has_id))


def _select_sources(session: Session, admin: AdminCaller) -> Select[Source]:
    """Return a query for the tenant's sources, with their counts and the state of their secrets."""
    expiry, is_own = SourceSecret.expires_at, SourceSecret.source_id == Source.source_id
    last_expiry = select(func.max(expiry)).where(is_own, expiry > database_now(session))
    query = select(Source).where(Source.tenant_id == admin.tenant_id)
    return query.options(
        joinedload(Source.project),
        selectinload(Source.stored_counts),
        with_expression(Source.has_secret, select(expiry).where(is_own).exists()),
        with_expression(Source.old_secret_expires_at, last_expiry.scalar_subquery()),
    )


def _expand_newest_only(scheme: Scheme, settings: dict[str, Any], current: Sequence[str]) -> None:
    """Replace `newest_only` with the provider's pushes or alerts in `supersede_types`."""
    if not settings.pop("newest_only", False):
        return
    if not (types := PROVIDERS[scheme].push_types + PROVIDERS[scheme].firing_types):
        problem = f"cannot be set for {scheme}. Name the superseding types instead"
        raise errors.ValidationFailed.at("/newest_only", problem)
    settings["supersede_types"] = [*(settings.get("supersede_types") or current), *types]


def _build_values(
    session: Session, tenant_id: bytes, source_id: bytes, settings: Mapping[str, Any]
) -> dict[str, Any]:
    """Validate settings and return their column values. A project comes with its recipients."""
    if unknown := settings.keys() - {"name", "project", "recipients", *_OPTIONAL_SETTINGS}:
        raise TypeError(
            f"A source has no setting {min(unknown)}. Add its rule to _OPTIONAL_SETTINGS."
        )
    values: dict[str, Any] = {}
    if "name" in settings:
        values["name"] = _check_unique_name(session, tenant_id, source_id, settings["name"])
    for name, check in _OPTIONAL_SETTINGS.items():
        if name in settings:
            values[name] = None if settings[name] is None else check(name, settings[name])
    if "project" in settings:
        slug = settings["project"]
        if (project := load_projects(session, tenant_id).get(slug)) is None:
            raise errors.ValidationFailed.at(
                "/project",
                f"is {slug[:64]!r}, which is not a project in this tenant. Check the slug, or "
                "create the project",
            )
        agent_ids = _resolve_recipients(session, tenant_id, slug, settings["recipients"])
        values |= {"project_id": project.id, "recipients": tuple(agent_ids)}
    return values


def _check_places(scheme: Scheme, values: Mapping[str, Any]) -> None:
    """Check that the places suit the scheme, and that none copies a secret into events."""
    header = (values.get("signature_header") or "").lower()
    private = (header, "authorization", "proxy-authorization", "cookie")
    if scheme is Scheme.HMAC and not header:
        problem = "is required for an HMAC. Name the header in which the sender puts its signature"
        raise errors.ValidationFailed.at("/signature_header", problem)
    for name in filter(values.get, ("signature_header", *_PLACES)):
        if not scheme.is_general:
            problem = f"cannot be set for {scheme}. Leave it out, or use the scheme hmac or token"
            raise errors.ValidationFailed.at(f"/{name}", problem)
        if name in _PLACES and values[name].lower() in private:
            problem = f"cannot be {values[name]}, which carries a secret. Name another header"
            raise errors.ValidationFailed.at(f"/{name}", problem)


def _check_unique_name(session: Session, tenant_id: bytes, source_id: bytes, name: str) -> str:
    query = select(Source.source_id).where(
        Source.tenant_id == tenant_id, Source.name == check_name(name)
    )
    if session.scalar(query) not in (None, source_id):
        raise errors.ValidationFailed.at(
            "/name", f"must be unique, but a source is already named {name}"
        )
    return name


def _resolve_recipients(
    session: Session, tenant_id: bytes, slug: str, addresses: Sequence[str]
) -> list[str]:
    """Return the public ids of the agents, each once."""
    if not 1 <= len(addresses) <= MAX_RECIPIENTS or not all(map(str.isprintable, addresses)):
        raise errors.ValidationFailed.at("/recipients", f"must name 1 to {MAX_RECIPIENTS} agents")
    found = load_recipients(session, tenant_id, addresses, [slug])
    agent_ids = found.resolve(addresses)
    if refused := [text for text, raw in agent_ids.items() if not found.can_receive(raw, slug)]:
        raise errors.RecipientRefused(recipients=sorted(refused))
    return [encode_id(Prefix.AGENT, raw) for raw in dict.fromkeys(agent_ids.values())]
