"""Compare generated agents with and without an adapter.

This command compares the seeds from 0 to 199. With one seed, it also prints the program and its runs:

    python -m tests.sdk.agents.comparison pydantic_ai 0 200
"""

from __future__ import annotations

import json
import logging
import sys
from collections import Counter
from contextlib import contextmanager
from functools import partial

from tests.sdk.agents.oracle import judge
from tests.sdk.agents.programs import draw_program
from tests.sdk.agents.provider import start_provider
from tests.sdk.agents.runners import start_runner
from tests.sdk.agents.server import Event, run_without_adapter


def _compare(run, provider, program):
    plain = run_without_adapter(program, run, provider)
    durable = Event(program, run, provider).finish()
    return judge(program, plain, durable), durable


@contextmanager
def start_comparison(adapter):
    """Yield a function that gets a program, and returns the verdict and the handler's history."""
    with start_runner(adapter) as run, start_provider() as provider:
        yield partial(_compare, run, provider)


def describe_faults(verdict):
    return "\n".join(f"{fault}: {evidence}" for fault, evidence in verdict.faults.items())


def describe_runs(history):
    lines = []
    for number, run in enumerate(history.runs):
        entries = ", ".join(f"{kind} {name}".strip() for kind, name, _ in run["log"])
        lines.append(f"Run {number}: {entries} -> {run['outcome']} {run.get('reason', '')[-400:]}")
    return "\n".join(lines)


def main(adapter, first, end=None):
    logging.disable(logging.CRITICAL)
    counts = Counter()
    with start_comparison(adapter) as compare:
        for seed in range(int(first), int(end or int(first) + 1)):
            verdict, history = compare(program := draw_program(seed))
            counts[verdict.status] += 1
            if end is None:
                lines = [json.dumps(program), describe_runs(history), describe_faults(verdict)]
                sys.stdout.write("\n\n".join(lines) + "\n")
            if verdict.status != "equal":
                causes = ", ".join(verdict.faults) or verdict.refusal
                sys.stdout.write(f"Seed {seed} {verdict.status}: {causes}\n")
    sys.stdout.write(f"{dict(counts)}\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
