"""Choose how often and how soon a failed event is retried.

An event's policy is fixed when the event is created. Each value comes from the publication, or else
from the project, or else from the server.
"""

from __future__ import annotations

import random
from datetime import timedelta
from typing import NamedTuple

from sqlalchemy.orm import Session

from restante.accounts.projects import load_project
from restante.context import context
from restante.inbox.events.envelope import EventOptions
from restante.inbox.events.failures import CONSUMER_LOST_CODE, Failure
from restante.lifecycle import LockedEvent, Trigger
from restante.permissions.principal import CachedProject
from restante.storage.transaction import TransactionLocal

DEFAULT_DELAYS_SECONDS = (5, 50, 8 * 60, 60 * 60)
"""The delay after each release with an error. The last one also follows all later attempts."""
DEFAULT_JITTER = 0.2
SHORT_BACKOFF = (5.0, 900.0)
"""The default for expired leases, crashes and assignments, where another worker can take over."""

_PROJECTS: TransactionLocal[dict[bytes, CachedProject]] = TransactionLocal()


class RetryPolicy(NamedTuple):
    """An event's attempts, and its base and maximum delay in seconds (None for the default delays)."""

    max_attempts: int
    backoff: tuple[float, float] | None


def choose_policy(
    session: Session,
    project: CachedProject,
    max_attempts: int | None = None,
    backoff: tuple[float, float] | None = None,
) -> RetryPolicy:
    """Return the policy of a new event, given the values that its sender chose. Runs no query."""
    return RetryPolicy(
        max_attempts or project.max_attempts or context(session).limits.max_attempts,
        backoff or project.backoff,
    )


def load_policy(session: Session, project_id: bytes) -> RetryPolicy:
    """Return the policy of an event that the server creates. A transaction reads a project once."""
    projects = _PROJECTS.setdefault(session, {})
    if project_id not in projects:
        projects[project_id] = load_project(session, project_id)
    return choose_policy(session, projects[project_id])


def choose_delay(event: LockedEvent, trigger: Trigger, failure: Failure) -> timedelta:
    """Return the random delay that follows an event's failed attempt."""
    backoff = EventOptions.load(event.options).backoff
    earlier_failures = max(event.attempts - 1, 0)
    chance = random.random()  # noqa: S311 - Jitter is not a secret.
    has_handler_failed = trigger is Trigger.FAIL and failure.code != CONSUMER_LOST_CODE
    if backoff is None and has_handler_failed and not event.is_assignment:
        longest = DEFAULT_DELAYS_SECONDS[min(earlier_failures, len(DEFAULT_DELAYS_SECONDS) - 1)]
        return timedelta(seconds=longest * (1 - DEFAULT_JITTER * (1 - chance)))
    base, maximum = backoff or SHORT_BACKOFF
    return timedelta(seconds=min(maximum, base * 2**earlier_failures) * chance)
