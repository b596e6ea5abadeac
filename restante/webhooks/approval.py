"""What an administrator decides about a callback, each a part of a unit of work with a reason."""

from __future__ import annotations

import json
import random
import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import select, update
from sqlalchemy.orm import Session

from restante.accounts.names import NO_REASON, SAYS_WHY
from restante.accounts.operators import Administrator
from restante.audit.chain import record
from restante.audit.entries import Action, Entry, Origin, Outcome
from restante.errors import CallbackConflict, ValidationFailed
from restante.permissions.roles import Right
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.accounts import principal
from restante.storage.tables.webhooks import callback
from restante.webhooks.callbacks import (
    Callback,
    Mode,
    Seen,
    Status,
    Step,
    callback_of,
    find_callback,
    find_locked,
)
from restante.webhooks.challenge import WINDOW, Challenge, Reason
from restante.webhooks.registration import FRESH, NOT_ACTIVE, suspended

# MERGED restante/webhooks/judging
# What came of a challenge, written down: by the one that counts, and by no other.

AGAIN_AFTER = timedelta(hours=72)
"""An active callback is challenged so long after the last right answer."""
TRIED_AFTER = timedelta(minutes=15)
"""And so long after a wrong one."""
MOST_FAILURES = 3
FAILING = timedelta(hours=1)


@dataclass(frozen=True, slots=True)
class Judgement:
    """`reason` None: the answer was right, and `seen` is what it came from. `note`: for the platform."""

    reason: Reason | None
    seen: Seen | None = None
    note: str | None = None


def settle_challenge(
    session: Session, tenant_id: bytes, challenge: Challenge, found: Judgement, *, by: Origin
) -> Callback:
    """The callback, with what came of this challenge.

    Raises NotFound where it was removed meanwhile, CallbackConflict where another challenge has begun.
    """
    before = find_locked(session, tenant_id, challenge.callback_id)
    if before.challenge_id != challenge.id:
        raise CallbackConflict(
            "The callback was changed, or challenged again, meanwhile: read it again."
        )
    now = database_now(session)
    reason = found.reason if now <= challenge.ends_at else Reason.UNREACHABLE
    row = _passed(before, found, now) if reason is None else _failed(session, before, reason, now)
    session.connection().execute(
        update(callback)
        .where(callback.c.callback_id == challenge.callback_id)
        .values(challenge_ends_at=None, **row)
    )
    outcome = Outcome.DONE if reason is None else Outcome.FAILED
    action, target = Action.CALLBACK_CHALLENGE, before.public_id
    record(session, Entry(tenant_id, by, action, target, outcome=outcome, reason=reason))
    if found.note is not None:
        # what a tenant must not be told, lest it has a scanner: the platform's chain has it
        record(session, Entry(None, by, action, target, outcome=outcome, reason=found.note))
    if "status_reason" in row:
        suspended = Entry(
            tenant_id, by, Action.CALLBACK_SUSPEND, target, reason=row["status_reason"]
        )
        record(session, suspended)
    return find_locked(session, tenant_id, challenge.callback_id)


def _passed(before: Callback, found: Judgement, now: datetime) -> dict[str, Any]:
    status, seen = before.stepped(Step.CHALLENGE_PASSED), found.seen
    row: dict[str, Any] = {
        "status": status.value,
        "challenge_reason": None,
        "challenged_at": now,
        "challenge_failures": 0,
        "challenge_failing_since": None,
    }
    if status is Status.ACTIVE:
        row["challenge_due_at"] = now + AGAIN_AFTER
    if seen is not None:
        row |= {
            "challenge_address_class": seen.address.value,
            "challenge_certificate_names": json.dumps(seen.certificate_names),
            "challenge_certificate_expires_at": seen.certificate_expires_at,
            "challenge_latency_ms": seen.latency_ms,
        }
    return row


def _failed(session: Session, before: Callback, reason: Reason, now: datetime) -> dict[str, Any]:
    status = before.stepped(Step.CHALLENGE_FAILED)
    since = before.challenge_failing_since
    fresh = since is None or since <= now - FAILING
    failures = 1 if fresh else before.challenge_failures + 1
    row: dict[str, Any] = {
        "status": status.value,
        "challenge_reason": reason.value,
        "challenge_failures": failures,
        "challenge_failing_since": now if fresh else since,
    }
    if status is Status.ACTIVE and failures >= MOST_FAILURES:
        why = f"{failures} challenges within an hour failed, the last by {reason}"
        row |= suspended(session, before, why, now)
    elif status is Status.ACTIVE:
        row["challenge_due_at"] = now + TRIED_AFTER * random.uniform(0.8, 1.2)  # noqa: S311 - jitter
    return row


# MERGED restante/webhooks/approval

REASON_CHARACTERS = 500
ACTIONS: Mapping[Step, Action] = {
    Step.APPROVE: Action.CALLBACK_APPROVE,
    Step.REJECT: Action.CALLBACK_REJECT,
    Step.SUSPEND: Action.CALLBACK_SUSPEND,
    Step.RESUME: Action.CALLBACK_RESUME,
}


def check_reason(reason: str) -> None:
    """ValidationFailed for one that says nothing, too much, or what is no text."""
    if not reason or len(reason) > REASON_CHARACTERS:
        raise ValidationFailed.at(
            "/reason", f"must have 1 to {REASON_CHARACTERS} characters that say why"
        )
    if not re.fullmatch(SAYS_WHY, reason):
        raise ValidationFailed.at("/reason", NO_REASON)


def about_to(
    session: Session, who: Administrator, public_id: str, step: Step
) -> tuple[Callback, bool]:
    """The callback, and whether there is anything to do: it may be there already.

    Raises NotFound, CallbackConflict and what `Administrator.require` does.
    """
    who.require(Right.CALLBACKS_WRITE)
    found = find_callback(session, who.tenant_id, public_id)
    return found, not _is_there(found, step) and bool(found.stepped(step))


def decide(
    session: Session, who: Administrator, public_id: str, step: Step, *, reason: str, url: str = ""
) -> Callback:
    """The callback after this step. `url`: what was judged for it, where it is to be active.

    What is as it was is no change. Raises as `about_to` does; also CallbackConflict where another one
    delivers the agent's events of a project already, or the URL was changed meanwhile.
    """
    check_reason(reason)
    found, changes = about_to(session, who, public_id, step)
    if not changes:
        return found
    becomes_active = step in (Step.APPROVE, Step.RESUME)
    if becomes_active:
        _alone(session, found.agent_id)
    found = find_locked(session, who.tenant_id, found.id)
    status = found.stepped(step)
    if becomes_active and found.url != url:
        raise CallbackConflict("The callback's URL was changed meanwhile: look at it again.")
    now = database_now(session)
    row: dict[str, Any] = {"status": status.value, "status_reason": reason, "changed_at": now}
    if becomes_active:
        _refuse_second(session, found)
        row |= {
            "due_at": now,
            "challenge_due_at": _challenge_due(found, step, now),
            "challenge_failures": 0,
            "challenge_failing_since": None,
            **FRESH,
        }
    elif step is Step.SUSPEND:
        row |= suspended(session, found, reason, now)
    else:
        row |= {"suspended_at": None, **NOT_ACTIVE}
    if step is Step.APPROVE:
        row["approved_at"] = now
    session.connection().execute(
        update(callback)
        .where(callback.c.callback_id == found.id)
        .values(lease_generation=callback.c.lease_generation + 1, **row)
    )
    record(
        session, Entry(who.tenant_id, who.by, ACTIONS[step], found.public_id, reason=reason.strip())
    )
    return find_locked(session, who.tenant_id, found.id)


def _challenge_due(found: Callback, step: Step, now: datetime) -> datetime:
    """When it is challenged next.

    One that was suspended proves itself before it is trusted for days again. If it has just done so it
    need not: a host has few challenges an hour, and each round of suspending and resuming would take one.
    """
    proved = found.challenged_at or now
    is_fresh = found.challenge_reason is None and proved > now - WINDOW
    return now if step is Step.RESUME and not is_fresh else proved + AGAIN_AFTER


def _is_there(found: Callback, step: Step) -> bool:
    there = {
        Step.APPROVE: Status.ACTIVE,
        Step.RESUME: Status.ACTIVE,
        Step.SUSPEND: Status.SUSPENDED,
        Step.REJECT: Status.REJECTED,
    }
    return found.status is there[step]


def _alone(session: Session, agent_id: bytes) -> None:
    """Of several callbacks of an agent one at a time becomes active."""
    own = principal.c.principal_id == agent_id
    session.connection().execute(select(principal.c.principal_id).where(own).with_for_update())


def _refuse_second(session: Session, found: Callback) -> None:
    """CallbackConflict where another active one delivers the agent's events of one of its projects."""
    if found.mode is not Mode.DELIVER:
        return
    rows = session.connection().execute(
        select(callback, principal.c.name)
        .join(principal, principal.c.principal_id == callback.c.agent_id)
        .where(
            callback.c.agent_id == found.agent_id,
            callback.c.status == Status.ACTIVE.value,
            callback.c.mode == Mode.DELIVER.value,
            callback.c.callback_id != found.id,
        )
    )
    for row in rows:
        other = callback_of(row)
        if (
            other.projects is None
            or found.projects is None
            or not set(other.projects).isdisjoint(found.projects)
        ):
            raise CallbackConflict(
                "Another active callback delivers the agent's events of one of these projects: suspend "
                "or reject it first.",
                callback_id=encode_id(Prefix.CALLBACK, other.id),
            )
