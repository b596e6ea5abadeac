"""The rules of a job, checked for generated handlers in both SDKs."""

from __future__ import annotations

import logging
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from unittest.mock import patch

import pytest

from restante_agent.job import failures, unread_answers
from tests.sdk.jobs.programs import draw_job, shrink
from tests.sdk.jobs.runners import run_async, run_in_threads, start_javascript
from tests.sdk.jobs.server import Event, play

PYTHON = {"async": run_async, "blocking": run_in_threads}
LANGUAGES = [*PYTHON, "javascript"]
SWITCHES = {
    "caught errors": lambda: patch.object(failures.Failures, "find", return_value={}),
    "refusals": lambda: patch.object(unread_answers, "_is_refusal", return_value=False),
    "retries": lambda: patch.object(failures, "_mark_retry", return_value=[]),
}
"""Each turns off one rule. runner.mjs has the same names."""


@pytest.fixture(autouse=True)
def quiet_log(caplog):
    caplog.set_level(logging.CRITICAL, "restante_agent")


@contextmanager
def start(language, without=None):
    if language == "javascript":
        with start_javascript(*filter(None, [without])) as run:
            yield run
    else:
        with SWITCHES[without]() if without else nullcontext():
            yield PYTHON[language]


def check_jobs(run, seeds):
    """Fail with the smallest form of the first job that breaks a promise."""
    for seed in seeds:
        if found := play(draw_job(seed), run)[0]:
            job = shrink(draw_job(seed), lambda smaller: found <= play(smaller, run)[0])
            history = play(job, run)[1]
            log = " ".join(":".join(entry) for entry in history.log)
            pytest.fail(f"{sorted(found)} in job {seed}:\n{job}\n{log}\n{history.reason}")


@pytest.mark.quick
@pytest.mark.parametrize("language", PYTHON)
def test_python_job_follows_one_path(language):
    first = 150 * LANGUAGES.index(language)
    check_jobs(PYTHON[language], range(first, first + 150))


@pytest.mark.parametrize("language", LANGUAGES)
def test_job_follows_one_path(language):
    with start(language) as run:
        check_jobs(run, range(300, 900))


@pytest.mark.long_simulation(reason="It runs 10,000 jobs.")
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("language", LANGUAGES)
def test_many_jobs_follow_one_path(language):
    with start(language) as run:
        check_jobs(run, range(10_000))


def test_sdks_make_the_same_calls():
    def play_without_faults(job, run):
        history = Event(replace(job, faults={}), run).finish()
        log = [(kind, "" if kind == "redrive" else name) for kind, name in history.log]
        return log, history.status, history.result

    with start("javascript") as javascript:
        for seed in range(200):
            job = draw_job(seed, "sequential")
            first, *others = (
                play_without_faults(job, run) for run in (javascript, *PYTHON.values())
            )
            assert others == [first, first], seed


@pytest.mark.parametrize("language", ["async", "javascript"])
@pytest.mark.parametrize(
    ("rule", "fault"),
    [("caught errors", "two paths"), ("refusals", "refused step ran"), ("retries", "two paths")],
)
def test_generator_finds_a_missing_rule(language, rule, fault):
    with start(language, without=rule) as run:
        assert any(fault in play(draw_job(seed), run)[0] for seed in range(200))


def test_failure_shows_the_smallest_job():
    smallest = r'program: \[\["flag", "q\d+", \[\["step", "s\d+", "s\d+", \[\]\]\], \[\]\]\]\n'
    failing = pytest.raises(pytest.fail.Exception, match=smallest)
    with start("async", without="refusals") as run, failing:
        check_jobs(run, range(200))
