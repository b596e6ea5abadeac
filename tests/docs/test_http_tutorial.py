"""Follow the curl tutorial after `restante init`. test_guides.py follows it on the demo."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from tests.docs.checkout import follow, serve_demo, serve_production
from tests.docs.pages import Block
from tests.docs.programs import prepare_blocks
from tests.docs.request_table import list_table_commands
from tests.support.paths import ROOT

PAGE = ROOT / "docs/get-started/first-event-with-curl.md"


def prepare_job(folder: Path, old: str, new: str) -> list[Block]:
    """Return the page's blocks up to `job.sh`, in which `old` is replaced."""
    page_blocks = prepare_blocks(PAGE, folder)
    (job,) = (block for block in page_blocks if block.options.get("file") == "job.sh")
    assert old in job.text
    return [*page_blocks[: page_blocks.index(job)], replace(job, text=job.text.replace(old, new))]


def expect(command: str, output: str) -> list[Block]:
    return [Block("", "sh", command), Block("", "text", output)]


def test_tutorial_works_on_a_server_that_requires_signatures(tmp_path: Path) -> None:
    is_signed = expect("sh restante.sh agents/me/inbox | jq '.events[0].producer.signed'", "true")
    with serve_production(tmp_path) as checkout:
        follow(checkout, [*prepare_blocks(PAGE, tmp_path), *is_signed])


def test_job_that_renews_too_late_loses_its_lease_and_fails(tmp_path: Path) -> None:
    page_blocks = prepare_job(tmp_path, "  sleep 1\n", "  sleep 11\n")
    run = expect('sh job.sh || echo "Failed."', '/problems/stale-claim"…\nFailed.')
    with serve_production(tmp_path) as checkout:
        follow(checkout, [*page_blocks, *run])


def test_job_reports_failed_work(tmp_path: Path) -> None:
    page_blocks = prepare_job(tmp_path, "sleep 15 &", "false &")
    read = "sh restante.sh events/$EVENT_ID | jq -c '[.status, .attempts, .last_error.code]'"
    with serve_production(tmp_path) as checkout:
        follow(checkout, [*page_blocks, *expect(f"sh job.sh\n{read}", '["pending",1,"failed"]')])


def test_callback_row_registers_the_example_receiver(tmp_path: Path) -> None:
    (script,) = (
        block
        for block in prepare_blocks(PAGE, tmp_path)
        if block.options.get("file") == "restante.sh"
    )
    register = (
        list_table_commands(PAGE.read_text())["Register a callback"]
        .replace("HOOK_URL", "http://127.0.0.1:8001/hook")
        .replace("HOOK_SECRET", "'$RESTANTE_CALLBACK_SECRET'")
    )
    receiver = ".venv/bin/flask --app examples/callback_receiver run --port 8001"
    with serve_demo(tmp_path) as checkout:
        follow(
            checkout,
            [
                script,
                Block("", "sh", "cp instance/demo-agent.env restante.env\nsource restante.env"),
                Block("", "sh", receiver, {"background": ""}),
                *expect(f"{register} | jq .status", '"pending_approval"'),
            ],
        )
