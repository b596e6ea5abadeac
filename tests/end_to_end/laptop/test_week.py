"""A laptop with default settings is left alone for nights of dark wakes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest
from sqlalchemy import select, update

from restante.egress.policy import Policy, parse_allowlist
from restante.member_notifications.channels import save_channel
from restante.members.accounts import get_member_by_email
from restante.models.members import MemberChannel
from tests.end_to_end.laptop.simulator import HOUR, MINUTE, PERSON, Laptop, Simulation, wait_for
from tests.support.programs.ntfy import NtfyServer, run_ntfy
from tests.support.serving import SECRET_KEY

pytestmark = pytest.mark.long_simulation(reason="simulates many nights on a laptop")

DARK_WAKES = 16
LOST_RESPONSES = {2: "grant_type=refresh_token", 5: '"resume"', 8: '/ack|"ack"', 11: "/subscribe"}
"""The request during whose response the laptop falls asleep again, by the number of the wake."""


@pytest.fixture
def phone(tmp_path: Path) -> Iterator[NtfyServer]:
    with run_ntfy(tmp_path) as ntfy:
        yield ntfy


@pytest.fixture
def shared_simulation(phone: NtfyServer, tmp_path: Path) -> Iterator[Simulation]:
    with ExitStack() as stack:
        simulation = Simulation(tmp_path, stack, **phone.settings)
        policy = Policy(allowlist=parse_allowlist(phone.settings["RESTANTE_EGRESS_ALLOW"]))
        save = partial(save_channel, message_format="ntfy", policy=policy, secret_keys=[SECRET_KEY])
        simulation.database.run(
            lambda s: save(s, get_member_by_email(s, PERSON), url=phone.url, token=phone.token)
        )
        yield simulation


def pass_time_and_notify(simulation: Simulation, seconds: int) -> None:
    """Advance the clock, and wait until the server has looked for a reason to notify the person."""
    channel, run = MemberChannel, simulation.database.run
    simulation.pass_time(seconds)
    run(lambda s: s.execute(update(MemberChannel).values(due_at=channel.saved_at)))
    is_due = select(channel.due_at == channel.saved_at)
    wait_for(lambda: not run(lambda s: s.scalar(is_due)), "the server to check for messages")


def wait_for_running(simulation: Simulation, events: list[str]) -> str:
    """Wait until the command of one of the events runs under a lease, and return that event."""

    def find() -> str | None:
        started = [event_id for event_id in simulation.list_starts() if event_id in events]
        return next(
            (e for e in started if simulation.sender.receipts.get(e).status == "claimed"), None
        )

    return wait_for(find, "a command to run")


def pass_night(simulation: Simulation, laptop: Laptop, events: list[str]) -> None:
    """Let the closed laptop wake every half hour. Each command outlasts several wakes."""
    for wake in range(1, DARK_WAKES + 1):
        pass_time_and_notify(simulation, 30 * MINUTE)
        pattern = LOST_RESPONSES.get(wake)
        loss = simulation.network.lose("response", pattern) if pattern else None
        laptop.open_lid()
        if wake % 4 == 0:
            events.remove(finished := wait_for_running(simulation, events))
            simulation.end_command(finished)
        if loss:
            loss.wait()
        else:
            wait_for_running(simulation, events)
        laptop.close_lid()


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "counts",
    [
        pytest.param([6], id="night"),
        pytest.param([7] * 6 + [8], id="week"),
    ],
)
def test_each_command_runs_once_and_the_person_gets_only_questions(
    simulation: Simulation, laptop: Laptop, phone: NtfyServer, counts: list[int]
) -> None:
    inbox, by_key = simulation.create_question_inbox(), {"a": [], "b": []}
    laptop.listen()
    for day, count in enumerate(counts):
        # In the evening, a command asks a question. The person answers it before the lid opens.
        asking = simulation.publish(type="ask")
        wait_for(lambda day=day: len(phone.read_messages()) > day, "the question's message")
        laptop.close_lid()
        events = []
        for key in ("ab" * count)[: count - 1]:
            events.append(simulation.publish(ordering_key=key))
            by_key[key].append(events[-1])
        if day == len(counts) // 2:
            simulation.served.restart()
        pass_night(simulation, laptop, list(events))
        simulation.answer(
            simulation.sender.receipts.list(recipient=inbox.client_id).events[day].event_id
        )
        laptop.open_lid()
        for event_id in (asking, *events):
            simulation.end_command(event_id)
        for event_id in (asking, *events):
            simulation.assert_completed(event_id)
        laptop.close_lid()
        pass_time_and_notify(simulation, 16 * HOUR)
        laptop.open_lid()

    starts, kinds = simulation.list_starts(), simulation.list_timeline_kinds()
    assert len(starts) == sum(counts)
    for events in by_key.values():
        assert [event_id for event_id in starts if event_id in events] == events
    assert "quarantined" not in kinds
    assert kinds.count("resumed") >= 10 * len(counts)
    titles = [message["title"] for message in phone.read_messages()]
    assert titles == ["Restante: 1 question is waiting"] * len(counts)
