"""Test that a stack trace keeps its exception on the way through each SDK and the server."""

from __future__ import annotations

import json
import shutil
import subprocess

import pytest

from restante.inbox.events.error_text import summarize_error
from restante_agent.job.error_text import shorten_error, split_trace
from restante_agent.job.outcomes import MAX_MESSAGE_LENGTH
from tests.support.paths import ROOT
from tests.support.stack_traces import TRACES, VARIANTS, without_group

CASES = [(vary(trace), summary) for trace, summary in TRACES.values() for vary in VARIANTS.values()]
JS_MODULE = ROOT / "sdk" / "js" / "lib" / "job" / "error_text.js"


def check_shortened(messages: list[str]) -> None:
    assert max(map(len, messages)) <= MAX_MESSAGE_LENGTH
    actual = [without_group(summarize_error(text)) for text in messages]
    assert actual == [without_group(summary) for _, summary in CASES]


def test_python_sdk_keeps_the_exception() -> None:
    check_shortened([shorten_error(text, MAX_MESSAGE_LENGTH) for text, _ in CASES])


@pytest.mark.skipif(shutil.which("node") is None, reason="Node.js is not installed.")
def test_javascript_sdk_keeps_the_exception() -> None:
    script = f"""
        import {{ readFileSync }} from "node:fs";
        import {{ shortenError }} from "{JS_MODULE.as_uri()}";
        const texts = JSON.parse(readFileSync(0, "utf8"));
        console.log(JSON.stringify(texts.map((text) => shortenError(text, {MAX_MESSAGE_LENGTH}))));
    """
    output = subprocess.check_output(
        ["node", "--input-type=module", "--eval", script],
        input=json.dumps([text for text, _ in CASES]).encode(),
    )
    check_shortened(json.loads(output))


@pytest.mark.parametrize("name", TRACES)
def test_frames_of_a_command_stay_out_of_its_message(name: str) -> None:
    output, _ = TRACES[name]
    message, trace = split_trace(output)
    assert trace == output
    assert message
    assert not any(frame in message for frame in ('File "', "  at ", "\tat ", "goroutine "))


def test_single_line_needs_no_trace() -> None:
    assert split_trace("No disk") == ("No disk", None)


@pytest.mark.parametrize(
    ("output", "message"),
    [
        ("Starting\nNo disk", "No disk"),
        ("ValueError: bad\nsource()\nDone", "ValueError: bad"),
        ("╭─ Traceback ─╮\n│ 3 source() │\n╰─────╯\nDeclined: bad", "Declined: bad"),
        ("╭─ Traceback ─╮\n│ 3 source() │", ""),
        ('/srv/a.js:1\nsource(); throw "s"\n^\ns\n\nNode.js v22.1.0', ""),
        ("a.sh: line 1: syntax error\na.sh: line 1: `source )'", ""),
        ("/srv/a.py:3: UserWarning: old\n  source()", ""),
        ("thread 'main' panicked at src/main.rs:2:5:\nNo disk\nnote: run with", "No disk"),
    ],
)
def test_sender_gets_at_most_one_line(output: str, message: str) -> None:
    assert split_trace(output) == (message, output)


@pytest.mark.parametrize(
    "output",
    [
        "failed: Error: x\n    at run (/srv/a.js:3:9)",
        "/srv/a.js:3\nthrow new NotFound(key);\n^\n\nNotFound: x\n    at run (/srv/a.js:3:9)",
        "/srv/a.rb:3:in 'Object#run': x (RuntimeError)\n\tfrom /srv/a.rb:5:in '<main>'",
        "/srv/a.rb:3:in `<main>': x (RuntimeError)",
        "Unhandled exception. System.Exception: x\n   at A.Run() in /srv/A.cs:line 3",
        "PHP Fatal error:  Uncaught Exception: x in /srv/a.php:3\nStack trace:\n#0 {main}",
        "#0 /srv/a.php(3): run()",
        "[app] Error: x\n[app]     at run (/srv/a.js:3:9)",
        json.dumps({"stack": "Error: x\n    at /srv/a.js:3:9"}),
        json.dumps({"stack": TRACES["python"][0]}),
    ],
)
def test_frames_without_a_known_exception_go_only_into_the_trace(output: str) -> None:
    assert split_trace(output) == ("", output)


def test_message_ends_before_a_frame_that_is_not_indented() -> None:
    output = "KeyError: x\n/srv/a.rb:3:in 'run'"
    assert split_trace(output) == ("KeyError: x", output)
