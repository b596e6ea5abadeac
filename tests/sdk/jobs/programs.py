"""Generate random jobs, and shrink one that fails. They are the specification of both SDKs.

A block is a list of statements, which an interpreter turns into a handler's calls:

    ["step", site, name, body]        A step whose function runs `body`, and then ends as scripted.
                                      Calls at several sites can have one name.
    ["ask", name, yes, no]            A question. `no` also runs if the question has failed.
    ["need", name, yes, no]           The same, but the handler does not catch a failed question.
    ["flag", name, yes, no]           The same, but a flag later skips the question and runs `yes`.
    ["try", body, fallback, after]    Catches a step's error, outage or timeout. Otherwise runs `after`.
    ["undo", ending, body, cleanup]   Runs `cleanup` after such an error, and then raises or rejects.
    ["batch", site, ending, *items]   A loop that collects errors, and then raises or releases.
    ["flaky", site]                   Code outside steps that fails as scripted.
    ["all", *branches]                Runs all branches to their end, and raises the first error.
    ["group", *branches]              Ends at the first error, as TaskGroup and Promise.all do.
    ["timeout", body]                 Gives up on a step that hangs.
    ["lock", name, body]              Holds a lock.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass, field, replace
from itertools import count
from random import Random
from typing import Any

Block = list[Any]

_SEQUENTIAL = [
    "step",
    "step",
    "nested",
    "ask",
    "need",
    "try",
    "either",
    "mirror",
    "again",
    "timeout",
]
_PARALLEL = ["all", "all", "group", "lock", "limit"]
_RETRYING = ["batch", "batch", "flaky", "cleanup", "refund"]
KINDS = {
    "sequential": [*_SEQUENTIAL, *_RETRYING, "flag"],
    "parallel": [*_SEQUENTIAL, *_PARALLEL],
    "retrying": [*_SEQUENTIAL, *_PARALLEL, *_RETRYING],
    "flagged": [*_SEQUENTIAL, *_PARALLEL, "flag", "flag"],
}
"""The patterns from which each kind of job is drawn."""
QUESTIONS = ("ask", "need", "flag")
_MAX_DEPTH = 3


@dataclass
class Job:
    """A program, and what happens to it.

    Attributes:
        program: The handler's block.
        failures: How the first calls at each site end: with an error or an outage, or they hang.
        ticks: How long the function at each site works.
        decisions: How each question ends. After a redrive, a question is accepted.
        faults: For some runs, a crash, a shutdown or a stop, and after how many log entries.
        resend: Chooses the step or the failed call from which the completed job is sent again.

    """

    program: Block = field(default_factory=list)
    failures: dict[str, list[str]] = field(default_factory=dict)
    ticks: dict[str, int] = field(default_factory=dict)
    decisions: dict[str, str] = field(default_factory=dict)
    faults: dict[int, tuple[str, int]] = field(default_factory=dict)
    resend: int | None = None

    def __str__(self) -> str:
        names = {
            item for statement in walk(self.program) for item in statement if type(item) is str
        }
        fields = asdict(self)
        for table in ("failures", "ticks", "decisions"):
            fields[table] = {key: value for key, value in fields[table].items() if key in names}
        return "\n".join(f"{name}: {json.dumps(value)}" for name, value in fields.items())


def draw_job(seed: int, kind: str | None = None) -> Job:
    """Return the job of a seed. By default, the seed also chooses its kind."""
    random = Random(seed)
    generator = _Generator(random, KINDS[kind or list(KINDS)[seed % len(KINDS)]])
    job = generator.job
    job.program = [item for _ in range(random.randint(1, 3)) for item in generator.draw(1)]
    for run in range(8):
        if random.random() < 0.2:
            job.faults[run] = (
                random.choice(["crash", "crash", "shutdown", "stop"]),
                random.randrange(12),
            )
    job.resend = random.choice([None, random.randrange(100)])
    return job


class _Generator:
    """Has a method for each pattern, which returns a block."""

    def __init__(self, random: Random, patterns: list[str]) -> None:
        self.random, self.patterns, self.job, self.numbers = random, patterns, Job(), count(1)

    def draw(self, depth: int) -> Block:
        pattern = self.random.choice(self.patterns) if depth <= _MAX_DEPTH else "step"
        return getattr(self, f"draw_{pattern}")(depth + 1)

    def block(self, depth: int, fewest: int = 0) -> Block:
        return [item for _ in range(self.random.randint(fewest, 2)) for item in self.draw(depth)]

    def branches(self, depth: int) -> list[Block]:
        """Return two blocks, but no batch with a question, which would make its failures final."""
        branches = [self.block(depth, 1), self.block(depth, 1)]
        kinds = {statement[0] for branch in branches for statement in walk(branch)}
        return self.branches(depth) if "batch" in kinds and kinds & {*QUESTIONS} else branches

    def site(self, endings: tuple[str, ...] = ("error", "error", "outage")) -> str:
        site = f"s{next(self.numbers)}"
        self.job.failures[site] = self.random.choices(
            endings, k=self.random.choice([0, 0, 1, 1, 2])
        )
        self.job.ticks[site] = self.random.choice([0, 0, 1, 2, 3])
        return site

    def step(self, body: Block | None = None, name: str | None = None) -> list[Any]:
        site = self.site()
        return ["step", site, name or site, body or []]

    def question(self) -> str:
        name = f"q{next(self.numbers)}"
        refusal = self.random.choice(["decline", "decline", "edit", "expired"])
        self.job.decisions[name] = self.random.choice(["accept", refusal])
        return name

    def draw_step(self, _depth):
        return [self.step()]

    def draw_nested(self, depth):
        return [self.step(self.block(depth, 1))]

    def draw_ask(self, depth):
        return [["ask", self.question(), self.block(depth), self.block(depth)]]

    def draw_need(self, depth):
        return [["need", self.question(), self.block(depth), []]]

    def draw_flag(self, _depth):
        return [["flag", self.question(), [self.step()], []]]

    def draw_try(self, depth):
        return [["try", self.block(depth, 1), self.block(depth), []]]

    def draw_either(self, _depth):
        return [["try", [self.step()], [self.step()], []], self.step()]

    def draw_mirror(self, _depth):
        """Get the same result elsewhere, and ask whether that is good enough."""
        first, publish = self.step(), [self.step()]
        fallback = [self.step(name=first[2]), ["ask", self.question(), publish, []]]
        return [["try", [first], fallback, publish]]

    def draw_again(self, depth):
        """Call a failed step again in a loop, with or without a question in between."""
        body, name = self.block(depth), f"s{next(self.numbers)}"
        block = [self.step(body, name)]
        for _ in range(self.random.randint(1, 2)):
            if self.random.random() < 0.6:
                block = [["ask", self.question(), block, []]]
            block = [["try", [self.step(body, name)], block, []]]
        return block

    def draw_timeout(self, depth):
        site, publish = self.site(("hang", "hang", "error")), [self.step()]
        limited = [["timeout", [["step", site, site, []]]]]
        asking = [["try", limited, [["ask", self.question(), publish, []]], publish]]
        return self.random.choice([limited, asking, [["try", limited, self.block(depth, 1), []]]])

    def draw_batch(self, _depth):
        items = [[self.step()] for _ in range(3)]
        return [["batch", self.site(), self.random.choice(["raise", "release"]), *items]]

    def draw_flaky(self, _depth):
        return [["flaky", self.site()]]

    def draw_cleanup(self, _depth):
        return [["undo", self.random.choice(["raise", "reject"]), [self.step()], [self.step()]]]

    def draw_refund(self, _depth):
        return [["undo", "raise", [self.step()], [["ask", self.question(), [self.step()], []]]]]

    def draw_all(self, depth):
        return [["all", *self.branches(depth)]]

    def draw_group(self, depth):
        return [["group", *self.branches(depth)]]

    def draw_lock(self, _depth):
        """Ask with a lock for which a running step waits."""
        lock = f"l{next(self.numbers)}"
        asking = [["lock", lock, [["ask", self.question(), [], []]]]]
        return [[self.random.choice(["all", "group"]), asking, [self.step([["lock", lock, []]])]]]

    def draw_limit(self, _depth):
        """Limit how many steps work at once, and ask in each."""
        lock = f"l{next(self.numbers)}"
        bodies = [[["lock", lock, [["ask", self.question(), [self.step()], []]]]] for _ in range(2)]
        return [["all", *([self.step(body)] for body in bodies)]]


def list_blocks(statement: list[Any]) -> list[Block]:
    return [item for item in statement if isinstance(item, list)]


def walk(block: Block) -> Iterator[list[Any]]:
    """Yield the statements of a block, with those inside them."""
    for statement in block:
        yield statement
        for inner in list_blocks(statement):
            yield from walk(inner)


def shrink(job: Job, still_fails: Callable[[Job], bool]) -> Job:
    """Return a job that fails in the same way, and from which no single part can be removed."""
    while smaller := next(filter(still_fails, _list_smaller_jobs(job)), None):
        job = smaller
    return job


def _list_smaller_jobs(job: Job) -> Iterator[Job]:
    if job.resend is not None:
        yield replace(job, resend=None)
    for statement in walk(job.program):
        is_in_loop = statement[0] == "step" and statement[1] != statement[2]
        for replacement in ([], *([] if is_in_loop else list_blocks(statement))):
            yield replace(job, program=_substitute(job.program, statement, replacement))
    used = {item for statement in walk(job.program) for item in statement if type(item) is str}
    for table in ("faults", "failures", "ticks"):
        entries = getattr(job, table)
        for key in entries if table == "faults" else sorted(used & entries.keys()):
            yield replace(job, **{table: {k: value for k, value in entries.items() if k != key}})


def _substitute(block: Block, old: list[Any], new: Block) -> Block:
    """Replace each occurrence of a statement, because a loop repeats its body."""
    changed = []
    for statement in block:
        parts = [_substitute(p, old, new) if isinstance(p, list) else p for p in statement]
        changed += new if statement == old else [parts]
    return changed
