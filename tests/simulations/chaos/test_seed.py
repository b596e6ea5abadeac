"""Test that each run prints exactly one seed, which reproduces the run."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Any, NoReturn

import pytest

from tests.end_to_end.acceptance.seeds import drawn_seed
from tests.simulations.chaos import herd, rolling, run
from tests.support.programs.unavailable import Unavailable


def nowhere(*args: Any, **kwargs: Any) -> NoReturn:
    raise Unavailable("a test")


@pytest.mark.parametrize(("given", "told"), [(["--seed", "7"], "7"), ([], "4711")])
@pytest.mark.parametrize(
    ("main", "holder", "name"),
    [
        (run.main, run, "system"),
        (rolling.main, rolling, "system"),
        (herd.main, herd, "start"),
    ],
)
def test_run_prints_exactly_one_seed(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    main: Callable[[Sequence[str]], None],
    holder: Any,
    name: str,
    given: list[str],
    told: str,
) -> None:
    monkeypatch.setattr(holder, name, nowhere)
    monkeypatch.setattr(run, "choose_machine_options", lambda *_: {})
    monkeypatch.setattr(herd, "raise_open_file_limit", lambda _: None)
    monkeypatch.setenv("RESTANTE_TEST_SEED", "4711")
    with pytest.raises(SystemExit) as ended:
        main(["mariadb", *given])
    said = capsys.readouterr()
    assert "a test" in f"{ended.value} {said.out} {said.err}"
    assert re.findall(r"seed (\d+)", said.out) == [told]


def test_drawing_a_seed_prints_nothing(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """`make chaos` restarts itself in a namespace, so a seed drawn earlier is not the one used."""
    monkeypatch.delenv("RESTANTE_TEST_SEED", raising=False)
    assert 0 <= drawn_seed() < 10**6
    assert capsys.readouterr().out == ""
