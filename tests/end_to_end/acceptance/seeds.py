"""Choose and print a run's random seed. Set RESTANTE_TEST_SEED to repeat a run."""

from __future__ import annotations

import os
import random
import sys


def drawn_seed() -> int:
    """The seed of this run, for a program that prints it with what it does."""
    return int(os.environ.get("RESTANTE_TEST_SEED") or random.SystemRandom().randrange(10**6))


def new_seed() -> int:
    """The seed of this run, printed; pytest shows it when the test fails."""
    seed = drawn_seed()
    say(f"Using seed {seed}. Set RESTANTE_TEST_SEED={seed} to use it again.")
    return seed


def say(text: str) -> None:
    """Print a line and flush it."""
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()
