"""The capacity model of `python -m bench.scale`."""

from __future__ import annotations

from dataclasses import replace

import pytest

from bench.scale import (
    Costs,
    Load,
    Machines,
    limits,
    main,
    p99_wait_ms,
    plan,
)
from tests.docs.pages import blocks
from tests.support.paths import ROOT

LOAD, COSTS, MACHINES = Load(), Costs(), Machines()


def test_docs_show_the_default_output(capsys: pytest.CaptureFixture[str]) -> None:
    main([])
    printed = capsys.readouterr().out.partition("\n\nPublish delay")[0]
    assert printed in [block.text for block in blocks(ROOT / "docs/explanation/scaling.md")]


def test_default_load_is_a_billion_events_per_day() -> None:
    assert (LOAD.agents, LOAD.streams, LOAD.events_a_day) == (1_000_000, 100_000, 1e9)
    assert plan(LOAD, COSTS, MACHINES).peak_rate == pytest.approx(1e9 / 86_400 * LOAD.peak)


def test_writers_and_disk_scale_linearly_with_events() -> None:
    no_agents = replace(LOAD, agents=0, streams=0)
    costs = replace(COSTS, notifications_per_event=0)
    one = plan(no_agents, costs, MACHINES)
    two = plan(replace(no_agents, events_a_day=2e9), costs, MACHINES)
    assert two.groups_by_writer == pytest.approx(2 * one.groups_by_writer)
    assert two.groups_by_disk == pytest.approx(2 * one.groups_by_disk)
    assert two.logged_tb_a_day == pytest.approx(2 * one.logged_tb_a_day)


def test_scarcest_resource_decides_the_group_count() -> None:
    long_retention = plan(replace(LOAD, retention_days=30), COSTS, MACHINES)
    assert long_retention.groups >= long_retention.groups_by_disk > long_retention.groups_by_writer
    short_retention = plan(replace(LOAD, retention_days=0.1), COSTS, MACHINES)
    assert (
        short_retention.groups >= short_retention.groups_by_writer > short_retention.groups_by_disk
    )


def test_idle_streams_still_need_web_nodes() -> None:
    idle = replace(LOAD, events_a_day=0, streams=2_000_000, agents=2_000_000)
    needed = plan(idle, COSTS, MACHINES)
    assert needed.web_nodes * MACHINES.cores * COSTS.streams_per_process >= 2_000_000


def test_lowest_limit_is_a_single_inbox() -> None:
    result = limits(LOAD, COSTS, MACHINES)
    assert [events for _, events in result] == sorted(events for _, events in result)
    assert result[0][0] == "One inbox, batches of 1"


@pytest.mark.parametrize(("utilization", "mean_wait"), [(0.5, 0.5), (0.8, 2.0)])
def test_publisher_wait_matches_queueing_theory(utilization: float, mean_wait: float) -> None:
    # In an M/D/1 queue the mean wait is u / (2 * (1 - u)) service times. The p99 is a few times that.
    service_ms = 10.0
    assert (
        mean_wait * service_ms
        < p99_wait_ms(100, utilization, calls=20_000)
        < 8 * mean_wait * service_ms
    )
    assert p99_wait_ms(100, utilization) == p99_wait_ms(100, utilization)


def test_cost_of_notifications_grows_faster_than_the_load() -> None:
    """Twice the events need twice the processes, and each of them reads twice as much."""
    small = replace(LOAD, agents=0, streams=0, events_a_day=5e7)
    one, two = plan(small, COSTS, MACHINES), plan(replace(small, events_a_day=1e8), COSTS, MACHINES)
    assert one.installations == two.installations == 1
    assert two.notification_cores > 4 * one.notification_cores > 0


def test_notifications_limit_an_installation_unless_events_come_in_batches() -> None:
    assert plan(LOAD, COSTS, MACHINES).installations > 1
    assert plan(LOAD, replace(COSTS, notifications_per_event=0.1), MACHINES).installations == 1


def test_options_override_the_default_load(capsys: pytest.CaptureFixture[str]) -> None:
    main(["--events-a-day", "86400", "--peak", "1", "--agents", "10", "--streams", "10"])
    assert "10 agents, 10 streams, 86,400 events/day" in capsys.readouterr().out


def test_options_override_the_default_costs(capsys: pytest.CaptureFixture[str]) -> None:
    main(["--inbox-rate", "123"])
    assert "can handle 123 requests/s" in capsys.readouterr().out


@pytest.mark.parametrize("option", ["--cores=0", "--peak=nan", "--agents=-1", "--full=50"])
def test_impossible_value_is_rejected(option: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main([option])
    assert f"{option.replace('=', ' is ')}. Use a number" in capsys.readouterr().err
