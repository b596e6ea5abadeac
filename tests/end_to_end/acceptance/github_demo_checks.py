"""Check that bodies arrived intact, once and in order, with reruns only after a kill."""

from __future__ import annotations

import hashlib
import json
from itertools import pairwise

from tests.end_to_end.acceptance import idempotent_handler
from tests.end_to_end.acceptance.github_bodies import Body
from tests.end_to_end.acceptance.github_demo import RealInput
from tests.end_to_end.acceptance.offline_agent import OfflineAgent


def audit(run: RealInput) -> str:
    """Every body arrived whole, its effect is there once, each repository in order."""
    rows = run.system.rows(_ROWS)
    assert {f"evt_{row.event_id.hex()}" for row in rows} == run.sent.keys()
    assert all(row.state == 6 for row in rows)
    repeated = 0
    for agent in run.agents:
        mine = {event: body for event, body in run.sent.items() if run.recipients[event] is agent}
        effects = {
            f.name: f.read_bytes() for f in (agent.folder / idempotent_handler.EFFECTS).iterdir()
        }
        effects = {name: text for name, text in effects.items() if not name.startswith(".")}
        assert effects.keys() == mine.keys()
        assert all(effects[event] == body.text for event, body in mine.items())
        repeated += _check_runs(agent, mine, sorted(agent.hits + run.outages))
    for row in rows:
        body = run.sent[f"evt_{row.event_id.hex()}"]
        assert json.loads(row.result)["sha256"] == hashlib.sha256(body.text).hexdigest()
    repositories = len({b.repository for b in run.sent.values() if b.repository})
    return (
        f"Passed: all {len(rows)} events arrived unchanged, and each was saved exactly once.\n"
        f"  Handler runs repeated after a kill: {repeated}\n"
        f"  Acks with a stale claim rejected: {len(run.stale)}\n"
        f"  Repositories, all processed in order: {repositories}"
    )


def _check_runs(agent: OfflineAgent, mine: dict[str, Body], struck: list[int]) -> int:
    """Count handler reruns, which may only follow a kill of an unfinished event."""
    assert agent.record() == mine.keys()
    begun: dict[str, list[int]] = {}
    for one in agent.runs():
        begun.setdefault(one["event"], []).append(one["at"])
    for event, times in begun.items():
        assert times[-1] < agent.finished_by.get(event, times[-1] + 1), (
            f"The handler ran again for {event}, which the agent had recorded as finished."
        )
        for before, after in pairwise(times):
            assert any(before < hit < after for hit in struck), (
                f"The handler ran twice for {event} without a kill in between."
            )
    keys: dict[str, list[int]] = {}
    for event, body in mine.items():  # in the order of publication
        if body.repository is not None:
            keys.setdefault(body.repository, []).append(begun[event][0])
    for key, times in keys.items():
        assert times == sorted(times), (
            f"The events of repository {key} were processed out of order."
        )
    return sum(len(times) - 1 for times in begun.values())


_ROWS = (
    "SELECT e.event_id, e.state, c.result FROM restante_agent_inbox e JOIN restante_event_content c"
    " ON c.recipient_id = e.recipient_id AND c.sequence_number = e.sequence_number"
)
