"""Test that a chaos node applies its environment, which selects broken builds and clock skew."""

from __future__ import annotations

from pathlib import Path

from tests.support.serving import UnforkedServer
from tests.support.waiting import wait_until


def test_node_loads_sitecustomize_from_its_pythonpath(tmp_path: Path) -> None:
    mark = tmp_path / "mark"
    (tmp_path / "sitecustomize.py").write_text(f"open({str(mark)!r}, 'w').close()\n")
    url = f"sqlite:///{tmp_path / 'mail.db'}"
    node = UnforkedServer(url, log=tmp_path / "serve.log", settings={"PYTHONPATH": str(tmp_path)})
    wait_until(mark.exists, "the module that spoils a build is loaded")
    node.kill()
