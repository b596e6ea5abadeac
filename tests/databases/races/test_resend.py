"""A resend leaves no erased answer behind, and runs no quarantined job twice."""

from __future__ import annotations

from functools import partial

import pytest

from restante.erasure.events import erase
from restante.errors import ValidationFailed
from restante.ids import Prefix, parse_id
from restante.operations.resend import resend
from restante.quarantine import amend, redrive
from restante.storage.transaction import Database
from restante_server.cli.transactions import get_admin_caller
from tests.blueprints.support.past_jobs import Jobs
from tests.databases.races.players import Player
from tests.support.databases.markers import find_marker
from tests.support.world import World

pytestmark = pytest.mark.servers_only


@pytest.mark.parametrize("resend_first", [True, False])
def test_erased_answer_is_not_left_in_a_concurrent_copy(
    world: World, database: Database, *, resend_first: bool
) -> None:
    jobs = Jobs.create(world)
    original = jobs.start()
    question_id = parse_id(Prefix.EVENT, jobs.ask_agent("facts"))
    jobs.ask_agent("more")  # An erasure locks the asker only for its latest question.
    jobs.step("draft")
    jobs.finish()
    admin = database.run(partial(get_admin_caller, tenant="acme"))
    resending = partial(
        resend,
        admin=admin,
        recipient_id=parse_id(Prefix.AGENT, jobs.writer.id),
        copy_of=original,
        from_step="draft",
        project="main",
        payload=b'{"n": 1}',
    )
    erasing = partial(erase, tenant_id=admin.tenant_id, actor="test", event_ids=[question_id])
    first = Player(database, resending if resend_first else erasing, holding=True)
    second = Player(database, erasing if resend_first else resending)
    second.wait_until_blocked()
    first.commit()
    second.answer()
    assert jobs.claim_saved() == ([], ["facts", "more"] if resend_first else [])
    assert not find_marker(database, "facts?")


@pytest.mark.parametrize(
    "order",
    [
        ("resend", "resend"),
        *(
            pair
            for other in ("redrive", "amend")
            for pair in (("resend", other), (other, "resend"))
        ),
        ("discard", "resend"),
    ],
    ids="-".join,
)
def test_quarantined_job_runs_at_most_once(
    world: World, database: Database, order: tuple[str, str]
) -> None:
    jobs = Jobs.create(world)
    original = jobs.start(ordering_key="k")
    jobs.quarantine()
    admin = database.run(partial(get_admin_caller, tenant="acme"))
    event = {"tenant_id": admin.tenant_id, "event_id": parse_id(Prefix.EVENT, original)}
    actions = {
        "resend": partial(
            resend,
            admin=admin,
            recipient_id=parse_id(Prefix.AGENT, jobs.writer.id),
            copy_of=original,
            from_step=None,
            project="main",
            payload=b"{}",
        ),
        "redrive": partial(redrive.redrive, **event, actor="test", reason="Fixed"),
        "discard": partial(redrive.discard, **event, actor="test", reason="Old"),
        "amend": partial(amend.amend, **event, payload=b"{}", by=admin.audit.actor, reason="Typo"),
    }
    first = Player(database, actions[order[0]], holding=True)
    second = Player(database, actions[order[1]])
    second.wait_until_blocked()
    first.commit()
    with pytest.raises((ValidationFailed, redrive.NotQuarantined)):
        second.answer()
    assert len(jobs.writer.claim(limit=5)) == (0 if "discard" in order else 1)
