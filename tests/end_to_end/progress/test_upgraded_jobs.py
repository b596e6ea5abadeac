"""A job that waits after a caught error at commit 549c87493 finishes with today's SDKs.

The rows are those that the server and both SDKs of that commit have written for these jobs. They
count a failure record as a step, and name only the innermost step around a question.
"""

from __future__ import annotations

from itertools import product
from pathlib import Path

import pytest
from sqlalchemy import update

from restante.models.inbox import EventStep, InboxEvent
from restante_agent import Publication
from restante_agent.types import Settlement, Waiting
from tests.end_to_end.progress.office import PROGRAMS, Event, Office, open_office
from tests.sdk.jobs.programs import Block, Job
from tests.sdk.python.real_server import PROJECT

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

RECORD_NAME = "restante:caught-errors-1"
BUILTINS = ("OSError", "Exception", "BaseException", "object")
SAVED_ERRORS = {
    ".py": {
        "classes": [
            ["tests.sdk.jobs.interpreter", "StepError"],
            *(["builtins", name] for name in BUILTINS),
        ],
        "message": "broken",
        "fields": {"args": ["broken"], "errno": None},
    },
    ".mjs": {"message": "broken", "fields": {"name": "StepError"}},
}


def step(name: str, *body: Block) -> Block:
    return ["step", name, name, list(body)]


def try_card(fallback: Block) -> Block:
    return ["try", [step("card")], [fallback], [step("receipt")]]


ASK = ["ask", "go", [step("invoice")], [step("cancel")]]
SHAPES = {
    "top level": (try_card(ASK), ["order"], []),
    "question in a step": (
        try_card(step("outer", step("draft"), ASK)),
        ["order", "draft"],
        ["outer"],
    ),
    "error in a nested step": (
        step("outer", step("inner", step("draft"), try_card(ASK))),
        ["order", "draft"],
        ["outer", "inner"],
    ),
}
"""The middle of each job, its saved steps, and the steps around its question."""


def save_old_run(office: Office, event: Event, saved: list[str], around: list[str]) -> None:
    """Leave an event as the first run of an old SDK did."""
    client, error = event.program.client, SAVED_ERRORS[Path(event.program.name).suffix]
    (claimed,) = client.claim()
    for name in saved:
        client.renew(claimed, step={"name": name, "result": [name]})
    client.renew(claimed, step={"name": RECORD_NAME, "result": {"card": [error]}})
    for table, values in (
        (update(InboxEvent), {"steps": len(saved) + 1}),
        (update(EventStep).filter_by(name=RECORD_NAME), {"number": len(saved) + 1}),
    ):
        statement = table.filter_by(event_id=event.key).values(values)
        office.server.served.database.run(lambda session, s=statement: session.execute(s))
    payload = {"text": "go", "proposal": "Go on."}
    question = Publication(recipients="approvals", project=PROJECT, type="request", payload=payload)
    waiting = Waiting(question, "go", around[-1] if around else None)
    (result,) = client.leases.settle(
        [Settlement(event.event_id, claimed.claim_generation, waiting)]
    )
    assert result.error is None


def test_job_that_waited_after_a_caught_error_repeats_nothing(tmp_path: Path) -> None:
    with open_office(tmp_path) as office:
        expected = []
        for name in PROGRAMS:
            program = office.add_program(name, 60)
            for shape, decision in product(SHAPES, ("accept", "decline")):
                middle, saved, around = SHAPES[shape]
                job = Job([step("order"), middle, step("mail")], decisions={"go": decision})
                event = office.publish(program, f"{shape}, {decision}", job=vars(job))
                save_old_run(office, event, saved, around)
                rest = ["invoice" if decision == "accept" else "cancel", "mail"]
                expected.append((event, [*around, *rest], ["order", *around, *saved[1:], *rest]))
        office.finish()
    for event, calls, result in expected:
        history, case = event.history, (event.program.name, event.name)
        assert (history.status, history.result) == ("completed", result), case
        assert (history.list_names("call"), history.list_names("asked")) == (calls, ["go"]), case
        assert not event.redrives, case
