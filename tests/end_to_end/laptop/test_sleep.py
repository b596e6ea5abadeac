"""`listen --exec` on a laptop that sleeps, loses its network or loses power."""

from __future__ import annotations

from functools import partial

import psutil
import pytest
from filelock import FileLock

from tests.end_to_end.laptop.network import Loss, Part
from tests.end_to_end.laptop.simulator import DAY, MINUTE, NIGHT, Laptop, Simulation, wait_for
from tests.sdk.python.command_line import COMMAND
from tests.support.processes import is_running

pytestmark = pytest.mark.long_simulation(reason="simulates nights and power cuts on a laptop")


def wait_for_exit(command: psutil.Process) -> None:
    wait_for(lambda: not is_running(command.pid), "the command to exit")


def wait_for_pause(command: psutil.Process) -> None:
    wait_for(lambda: command.status() == psutil.STATUS_STOPPED, "the command to be paused")


@pytest.mark.parametrize("max_attempts", [None, 1])
def test_events_of_one_key_outlast_dark_wakes_and_complete_in_order(
    simulation: Simulation, laptop: Laptop, max_attempts: int | None
) -> None:
    def is_claimed(event_id: str) -> bool:
        return simulation.sender.receipts.get(event_id).status == "claimed"

    laptop.listen()
    laptop.wait_for_log("Stream is ready")
    laptop.close_lid()
    events = [simulation.publish(ordering_key="k", max_attempts=max_attempts) for _ in range(3)]
    laptop.open_lid()
    command = simulation.wait_for_start()
    for _ in range(6):
        laptop.suspend(15 * MINUTE)
        wait_for(lambda: is_claimed(events[0]) or not is_running(command.pid), "the listener")
        assert is_running(command.pid)
    for event_id in events:
        simulation.end_command(event_id)
        simulation.assert_completed(event_id)
    assert simulation.list_starts() == events


def test_command_is_paused_until_the_network_returns(
    simulation: Simulation, laptop: Laptop
) -> None:
    event_id = simulation.publish()
    laptop.listen("--timeout=600")
    command = simulation.wait_for_start()
    simulation.network.is_silent = True
    laptop.suspend(NIGHT)
    wait_for_pause(command)
    simulation.end_command(event_id)
    simulation.network.come_back()
    simulation.assert_completed(event_id)


@pytest.mark.parametrize(("exit_code", "starts"), [(0, 1), (69, 2)])
def test_outcome_that_could_not_be_sent_uses_no_attempt(
    simulation: Simulation, laptop: Laptop, exit_code: int, starts: int
) -> None:
    event_id = simulation.publish(max_attempts=1)
    laptop.listen()
    command = simulation.wait_for_start()
    simulation.network.is_silent = True
    simulation.end_command(event_id, exit_code)
    wait_for_exit(command)
    laptop.suspend(NIGHT)
    simulation.end_command(event_id)
    simulation.network.come_back()
    simulation.assert_completed(event_id, starts=starts)


def test_laptops_that_take_over_in_turn_use_no_attempt_and_keep_no_partial_output(
    simulation: Simulation,
) -> None:
    awake, asleep = Laptop(simulation), Laptop(simulation)
    asleep.listen()
    asleep.wait_for_log("Stream is ready")
    asleep.close_lid()
    simulation.pass_time(15 * MINUTE)
    event_id = simulation.publish()
    awake.listen()
    commands = [simulation.wait_for_start()]
    for start in range(2, 8):
        awake.close_lid()
        simulation.pass_time(15 * MINUTE)
        awake, asleep = asleep, awake
        awake.open_lid()
        wait_for(partial(has_started_or_ended, simulation, event_id, start), "the next start")
        assert simulation.sender.receipts.get(event_id).result is None
        commands.append(simulation.wait_for_start(start))
    asleep.open_lid()
    for command in commands[:-1]:
        wait_for_exit(command)
    simulation.end_command(event_id)
    simulation.assert_completed(event_id, starts=7)


def has_started_or_ended(simulation: Simulation, event_id: str, start: int) -> bool:
    has_ended = simulation.sender.receipts.get(event_id).status not in ("pending", "claimed")
    return has_ended or len(simulation.list_starts()) >= start


def test_listener_finds_its_lease_under_another_host_name(
    simulation: Simulation, laptop: Laptop
) -> None:
    simulation.publish(backoff_base_seconds=1, backoff_max_seconds=1)
    laptop.listen("--lease=43200")
    simulation.wait_for_start()
    laptop.cut_power()
    laptop.environment["LAPTOP_HOST_NAME"] = "at-work"
    laptop.listen("--lease=43200")
    simulation.wait_for_start(2)


def test_event_that_kills_its_listener_is_quarantined_after_five_runs(
    simulation: Simulation, laptop: Laptop
) -> None:
    poison, healthy = simulation.publish(ordering_key="k"), simulation.publish(ordering_key="k")
    for start in range(1, 6):
        laptop.listen()
        simulation.wait_for_start(start)
        laptop.cut_power()
        simulation.pass_time(15 * MINUTE)
    assert simulation.wait_for_status(poison, "quarantined").attempts == 5
    laptop.listen()
    simulation.end_command(healthy)
    simulation.assert_completed(healthy)
    assert simulation.list_starts() == [poison] * 5 + [healthy]
    assert not simulation.sender.receipts.get(poison).resumable


def test_paused_command_ends_with_its_listener(simulation: Simulation, laptop: Laptop) -> None:
    simulation.publish()
    laptop.listen()
    command = simulation.wait_for_start()
    simulation.network.is_silent = True
    laptop.suspend(NIGHT)
    wait_for_pause(command)
    laptop.listener.kill()
    wait_for_exit(command)


def test_command_that_holds_the_lock_of_the_login_is_not_left_paused(
    simulation: Simulation, laptop: Laptop
) -> None:
    (lock,), event_id = laptop.home.rglob("login.lock"), simulation.publish()
    laptop.listen()
    laptop.wait_for_log("Stream is ready")
    command = simulation.wait_for_start()
    with FileLock(lock):  # The test stands in for a command that refreshes the login.
        laptop.suspend(NIGHT)
        laptop.wait_for_log("was suspended")
        simulation.end_command(event_id)
        wait_for_exit(command)
    simulation.assert_completed(event_id)


def test_program_that_disappears_is_an_outage(simulation: Simulation, laptop: Laptop) -> None:
    (script := laptop.home / "handle.sh").touch()
    laptop.start(*COMMAND, "listen", "--exec", f"cat | sh {script}")
    laptop.wait_for_log("Stream is ready")
    script.unlink()
    event_id = simulation.publish(max_attempts=1)
    laptop.wait_for_log("Cause: Cannot find the script")
    assert simulation.wait_for_status(event_id, "pending").attempts == 0


def test_cancelling_or_disabling_stops_a_run_with_a_long_lease(
    simulation: Simulation, laptop: Laptop
) -> None:
    cancelled, interrupted = simulation.publish(), simulation.publish()
    laptop.listen("--lease=43200")
    command = simulation.wait_for_start()
    simulation.sender.events.cancel(cancelled, reason="It is no longer needed.")
    simulation.pass_time(20)
    wait_for_exit(command)
    simulation.wait_for_status(cancelled, "cancelled")

    command, agent = simulation.wait_for_start(2), f"agents/{simulation.account.client_id}"
    simulation.administer("POST", f"{agent}/disable")
    simulation.pass_time(20)
    wait_for_exit(command)
    assert simulation.sender.receipts.get(interrupted).result is None


@pytest.mark.parametrize("part", ["request", "response"])
def test_each_request_can_be_lost_before_a_long_sleep(
    simulation: Simulation, laptop: Laptop, part: Part
) -> None:
    def sleep_and_lose(pattern: str, seconds: int = 2 * DAY + NIGHT) -> Loss:
        laptop.close_lid()
        loss = simulation.network.lose(part, pattern)
        simulation.pass_time(seconds)
        laptop.open_lid()
        return loss

    event_id = simulation.publish(max_attempts=1)
    simulation.pass_time(NIGHT)  # The saved access token has expired.
    loss = simulation.network.lose(part, "refresh_token")
    laptop.listen()
    loss.wait()
    for pattern in (
        "refresh_token",
        "/inbox/claims",
        "/inbox/release",
        "/inbox/claim ",
        '"resume"',
    ):
        sleep_and_lose(pattern).wait()
    sleep_and_lose("/subscribe").wait()
    simulation.wait_for_start()
    sleep_and_lose("/renew", 20).wait()
    sleep_and_lose('"resume"').wait()
    loss = sleep_and_lose('/ack|"ack"')
    simulation.end_command(event_id)
    loss.wait()
    laptop.suspend(NIGHT)
    simulation.assert_completed(event_id)


def test_login_survives_a_lost_refresh_response(simulation: Simulation, laptop: Laptop) -> None:
    laptop.listen()
    laptop.wait_for_log("Stream is ready")
    loss = simulation.network.lose("response", "grant_type=refresh_token")
    laptop.suspend(15 * MINUTE)
    loss.wait()
    laptop.suspend(15 * MINUTE)
    event_id = simulation.publish()
    simulation.end_command(event_id)
    wait_for(lambda: simulation.list_starts() or "denied" in laptop.listener.tail(), "a refresh")
    assert "denied" not in laptop.listener.tail()
    simulation.assert_completed(event_id)
