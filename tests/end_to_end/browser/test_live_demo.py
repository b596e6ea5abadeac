"""Test the demo's sample agents in a browser, on a real demo server."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from tests.end_to_end.browser.live_demo import (
    LiveDemo,
    do_admin_jobs,
    live_demo,
    load_sample_data,
    reload_until_visible,
    wait_for_count,
)
from tests.support.processes import is_running
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(300)


def stop_and_expect_no_process(demo: LiveDemo, signum: signal.Signals) -> None:
    (samples,) = demo.list_sample_processes()
    pids = [samples.pid, samples.ppid(), demo.server.pid]
    demo.page.context.close()
    demo.server.signal(signum)
    wait_until(lambda: not any(map(is_running, pids)), "every process has exited")
    assert "Traceback" not in demo.server.log.read_text()


def test_admins_jobs_take_effect_on_a_new_demo(browser: Browser, tmp_path: Path) -> None:
    with live_demo(browser, tmp_path) as demo:
        assert demo.list_sample_processes() == []
        load_sample_data(demo.page)
        do_admin_jobs(demo.page)
        stop_and_expect_no_process(demo, signal.SIGINT)


@pytest.mark.long_simulation(reason="starts the demo three times")
def test_sample_agents_come_back_on_another_port(browser: Browser, tmp_path: Path) -> None:
    with live_demo(browser, tmp_path) as demo:
        load_sample_data(demo.page)
        stop_and_expect_no_process(demo, signal.SIGKILL)
    with live_demo(browser, tmp_path) as demo:
        do_admin_jobs(demo.page)  # Its counts also show that no unfinished backlog has grown.
        stop_and_expect_no_process(demo, signal.SIGTERM)
    with live_demo(browser, tmp_path) as demo:
        wait_for_count(demo.page, "sample-shipping", "12 completed")  # It is still approved.
        wait_for_count(demo.page, "sample-billing", "0 quarantined")


@pytest.mark.long_simulation(reason="starts a demo and kills its processes")
def test_killed_program_and_killed_worker_are_replaced(browser: Browser, tmp_path: Path) -> None:
    with live_demo(browser, tmp_path) as demo:
        load_sample_data(demo.page)
        (first,) = demo.list_sample_processes()
        first.kill()
        demo.page.goto("/overview")
        restart = demo.page.get_by_role("button", name="Restart sample agents")
        reload_until_visible(restart).click()
        expect(restart).to_be_hidden()

        (second,) = demo.list_sample_processes()
        second.parents()[0].kill()
        wait_until(lambda: not is_running(second.pid), "the program exits with the worker")
        do_admin_jobs(demo.page)
        stop_and_expect_no_process(demo, signal.SIGINT)
