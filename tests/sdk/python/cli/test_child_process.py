"""A command that the listener has terminated has no result, and leaves nothing running."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import psutil

from restante_agent.runner.harnesses.process import HarnessProcess
from restante_agent.runner.listener.child_process import ChildProcess
from restante_agent.types import StopReason
from tests.sdk.python.agents import make_delivery
from tests.support.processes import is_running
from tests.support.waiting import wait_until

FOREVER = "while :; do sleep 0.1; done"


def test_child_that_ignores_sigterm_is_killed_after_a_graceful_exit() -> None:
    script = (
        f"""trap 'exit 0' TERM; sh -c 'trap "" TERM; echo $$; exec >&- 2>&-; {FOREVER}' & wait"""
    )
    child = ChildProcess(["sh", "-c", script], os.environ, stdin=b"")
    pid = int(wait_until(lambda: child.output_text, "the command to start"))
    child.terminate()
    assert child.wait(600) is None
    wait_until(lambda: not is_running(pid), "the command's child to be killed")


def test_child_in_another_process_group_is_paused_and_terminated() -> None:
    code = "import os, signal; os.setsid(); print(os.getpid(), flush=True); signal.pause()"
    child = ChildProcess(
        ["sh", "-c", '"$0" -c "$1"; :', sys.executable, code], os.environ, stdin=b""
    )
    child.follow_lease(delivery := make_delivery())
    process = psutil.Process(int(wait_until(lambda: child.output_text, "the command to start")))
    delivery.set_paused(is_paused=True)
    wait_until(lambda: process.status() == psutil.STATUS_STOPPED, "the child to be paused")
    delivery.stop(StopReason.CANCEL_REQUESTED)
    assert child.wait(600) is None
    wait_until(lambda: not is_running(process.pid), "the child to end")


def test_harness_has_no_records_after_it_was_terminated(tmp_path: Path) -> None:
    script = f"""answer() {{ echo '{{"result": 1}}'; exit; }}; trap answer TERM
    echo '{{"a": 1}}'; {FOREVER}"""
    process = HarnessProcess(["sh", "-c", script], os.environ, tmp_path)
    wait_until(process.read_record, "the first record")
    process.terminate()
    process.close_input()
    assert (process.wait(600), process.read_record()) == (None, None)
