"""Test what `make audit` checks, and which findings make it fail."""

from __future__ import annotations

import audit
import pytest


def run_audit(monkeypatch: pytest.MonkeyPatch, *, vulnerable: str) -> None:
    monkeypatch.setattr("shutil.which", lambda name: name)
    monkeypatch.setattr(audit, "install_pip_audit", lambda _: None)
    monkeypatch.setattr(audit, "audit_lock", lambda name, *_: name != vulnerable)
    audit.main()


def test_every_vendored_package_is_found() -> None:
    assert audit.read_vendored_versions().keys() == {"htmx.org", "@scalar/api-reference", "uplot"}


@pytest.mark.parametrize("name", ["requirements.lock", "requirements-dev.lock", "static/vendor"])
def test_vulnerable_dependency_fails_the_audit(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    with pytest.raises(SystemExit, match=f"checked: {name}"):
        run_audit(monkeypatch, vulnerable=name)


def test_vulnerable_test_tool_is_only_reported(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    run_audit(monkeypatch, vulnerable="tests/support/programs/axe/package-lock.json")
    assert "Warning: tests/support/programs/axe/package-lock.json" in capsys.readouterr().out
