"""Ports for the servers of tests that run side by side."""

from __future__ import annotations

import pytest

from tests.support.ports import free_port


@pytest.mark.slow
def test_two_workers_never_draw_the_same_port(monkeypatch: pytest.MonkeyPatch) -> None:
    def drawn_by(worker: str) -> set[int]:
        monkeypatch.setenv("PYTEST_XDIST_WORKER", worker)
        return {free_port() for _ in range(1_000)}

    # a probe of another worker's port could be in its server's way
    monkeypatch.setattr("tests.support.ports.is_free", lambda _: True)
    monkeypatch.setenv("PYTEST_XDIST_WORKER_COUNT", "4")
    assert drawn_by("gw0").isdisjoint(drawn_by("gw3"))


def test_port_is_not_drawn_again_before_its_server_listens(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.support.ports.is_free", lambda _: True)
    for _ in range(20):
        assert len({free_port() for _ in range(200)}) == 200
