"""Scope templates: a tenant's named sets of scope actions, by project or project pattern.

Applying a template writes ordinary grants to an agent. The grants are not linked to the template
afterwards.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from fnmatch import fnmatchcase
from typing import Any

from sqlalchemy import delete, func, insert, select
from sqlalchemy.exc import IntegrityError

from restante.accounts.grants import ALL_PROJECTS, ScopeChange
from restante.accounts.names import check_name
from restante.accounts.operators import Administrator
from restante.audit.entries import Action
from restante.errors import NotFound, ValidationFailed
from restante.permissions.roles import Permission
from restante.permissions.scopes import ProjectScope, Scope, ScopeAction
from restante.session import Session
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, decode_id, encode_id, new_id
from restante.storage.loading import RowLoader, converted
from restante.storage.tables.accounts import scope_template

MAX_TEMPLATES = 100
MAX_RULES = 50
_PATTERN = re.compile(r"[A-Za-z0-9_*-]{1,64}")


@dataclass(frozen=True, slots=True, order=True)
class TemplateRule:
    """The scope actions that a template grants in the projects that match a pattern.

    Attributes:
        pattern: A project slug, a slug with `*` wildcards, or `*` alone, which stands for the
            all-projects grant.
    """

    pattern: str
    verbs: tuple[ScopeAction, ...]

    def matches(self, project: str) -> bool:
        """Return whether the rule applies to `project`. The project `*` matches only the pattern `*`."""
        if ALL_PROJECTS in (self.pattern, project):
            return self.pattern == project
        return fnmatchcase(project, self.pattern)  # Unlike a plain regex, this never backtracks.

    def __str__(self) -> str:
        return f"{self.pattern}: {', '.join(self.verbs) or 'no scopes'}"


@dataclass(frozen=True, slots=True)
class ScopeTemplate:
    """A named set of rules. `created_by` is a public id, and `created_at` is UTC."""

    id: bytes
    name: str
    rules: Sequence[TemplateRule]
    created_by: str
    created_at: datetime

    @property
    def public_id(self) -> str:
        """Return the public id, `tpl_…`."""
        return encode_id(Prefix.TEMPLATE, self.id)

    def verbs_for(self, project: str) -> frozenset[ScopeAction] | None:
        """Return the actions granted in `project`, or None if no rule matches it."""
        matching = [rule for rule in self.rules if rule.matches(project)]
        return frozenset(verb for rule in matching for verb in rule.verbs) if matching else None

    def changes(
        self, agent: str, current: Collection[Scope], slugs: Collection[str], *, exclusive: bool
    ) -> list[ScopeChange]:
        """Return the changes that make an agent's grants match this template.

        Args:
            agent: The agent's public id.
            current: The agent's current grants.
            slugs: The slugs of all the tenant's projects.
            exclusive: Also withdraw grants in projects that no rule matches.
        """
        changes = []
        for project in (ALL_PROJECTS, *slugs):
            wanted = self.verbs_for(project)
            if wanted is None:
                if not exclusive:
                    continue
                wanted = frozenset()
            for verb in ScopeAction:
                given = verb in wanted
                if given is not (ProjectScope(project, verb) in current):
                    changes.append(ScopeChange(agent, project, verb.value, given))
        return sorted(changes)


def rules_from_grants(grants: Iterable[Scope]) -> list[TemplateRule]:
    """Return the rules that reproduce the project scopes among `grants`."""
    project_scopes = [scope for scope in grants if isinstance(scope, ProjectScope)]
    return [
        TemplateRule(
            project,
            tuple(verb for verb in ScopeAction if ProjectScope(project, verb) in project_scopes),
        )
        for project in sorted({scope.project for scope in project_scopes})
    ]


def list_templates(session: Session, admin: Administrator) -> list[ScopeTemplate]:
    """Return all of the tenant's templates, ordered by name."""
    admin.require(Permission.GRANTS_READ, Permission.AGENTS_READ)
    return _TEMPLATES.all(session, _select_templates(admin).order_by(scope_template.c.name))


def read_template(session: Session, admin: Administrator, public_id: str) -> ScopeTemplate:
    """Return one of the tenant's templates, or raise NotFound."""
    admin.require(Permission.GRANTS_READ, Permission.AGENTS_READ)
    return _find_template(session, admin, public_id)


def add_template(
    session: Session, admin: Administrator, name: str, rules: Sequence[TemplateRule]
) -> ScopeTemplate:
    """Create a template.

    Raises:
        ValidationFailed: The name or a rule is invalid, the name is taken, or the tenant already
            has `MAX_TEMPLATES` templates.
    """
    admin.require(Permission.GRANTS_WRITE)
    check_name(name)
    _check_rules(rules)
    in_tenant = scope_template.c.tenant_id == admin.tenant_id
    count = select(func.count()).select_from(scope_template).where(in_tenant)
    if session.execute(count).scalar_one() >= MAX_TEMPLATES:
        raise ValidationFailed.at(
            "/name",
            f"cannot be added, because the tenant already has the maximum of {MAX_TEMPLATES} "
            "templates. Delete a template first",
        )
    template = ScopeTemplate(
        new_id(),
        name,
        sorted(rules),
        admin.audit.actor.label,
        database_now(session),
    )
    row = {
        "template_id": template.id,
        "tenant_id": admin.tenant_id,
        "name": name,
        "rules": json.dumps([[rule.pattern, list(rule.verbs)] for rule in template.rules]),
        "created_by": template.created_by,
        "created_at": template.created_at,
    }
    try:
        session.execute(insert(scope_template), row)
    except IntegrityError:
        raise ValidationFailed.at(
            "/name", f"must be unique, but a template named {name!r} already exists"
        ) from None
    _record_audit(session, admin, Action.SCOPE_TEMPLATE_CREATE, template)
    return template


def remove_template(session: Session, admin: Administrator, public_id: str) -> None:
    """Delete a template, or raise NotFound. Grants that were made from it remain."""
    admin.require(Permission.GRANTS_WRITE)
    template = _find_template(session, admin, public_id)
    result = session.execute(
        delete(scope_template).where(scope_template.c.template_id == template.id)
    )
    if not result.rowcount:
        raise NotFound
    _record_audit(session, admin, Action.SCOPE_TEMPLATE_REMOVE, template)


def _check_rules(rules: Sequence[TemplateRule]) -> None:
    if not 1 <= len(rules) <= MAX_RULES:
        raise ValidationFailed.at("/rules", f"must have 1 to {MAX_RULES} projects or patterns")
    seen: set[str] = set()
    for index, rule in enumerate(rules):
        if not _PATTERN.fullmatch(rule.pattern):
            raise ValidationFailed.at(
                f"/rules/{index}",
                f"{rule.pattern[:64]!r} is not a valid project pattern. Use 1 to 64 letters, "
                "digits, hyphens or underscores, with * as a wildcard",
            )
        if rule.pattern in seen:
            raise ValidationFailed.at(f"/rules/{index}", f"{rule.pattern} is listed more than once")
        seen.add(rule.pattern)


def _record_audit(
    session: Session, admin: Administrator, action: Action, template: ScopeTemplate
) -> None:
    reason = f"{template.name}: {'; '.join(map(str, template.rules))}"
    admin.record(session, action, template.public_id, reason=reason)


def _select_templates(admin: Administrator) -> Any:
    return _TEMPLATES.select().where(scope_template.c.tenant_id == admin.tenant_id)


def _find_template(session: Session, admin: Administrator, public_id: str) -> ScopeTemplate:
    query = _select_templates(admin).where(
        scope_template.c.template_id == decode_id(Prefix.TEMPLATE, public_id)
    )
    return _TEMPLATES.one(session, query)


def _parse_rules(stored: str) -> list[TemplateRule]:
    return [
        TemplateRule(pattern, tuple(verb for verb in ScopeAction if verb.value in verbs))
        for pattern, verbs in json.loads(stored)
    ]


_TEMPLATES = RowLoader(
    ScopeTemplate, scope_template, rules=converted(scope_template.c.rules, _parse_rules)
)
