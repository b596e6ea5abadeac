"""After a command under sudo, errors name the files' owner and a remedy."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from click.testing import CliRunner

from restante.operations.instance_dir import InstanceError, require_writable
from restante.operations.owners import check_owner
from restante_server.cli.main import main
from restante_server.config import SettingsError
from restante_server.run_dir import run_folder
from tests.support.owners import USER_ID, give_to_root
from tests.support.serving import SECRET_KEY, copy_sqlite_template


def test_instance_folder_of_root_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    give_to_root(monkeypatch, tmp_path)
    with pytest.raises(InstanceError, match=f"belongs to root.*chown -R {USER_ID} {tmp_path}`"):
        require_writable(tmp_path)


def test_error_never_advises_to_take_over_a_parent_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    give_to_root(monkeypatch, tmp_path)
    with pytest.raises(InstanceError, match=f"{tmp_path} belongs to root") as raised:
        require_writable(tmp_path / "instance")
    assert "chown" not in raised.value.detail


def test_database_file_of_root_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "restante.db"
    copy_sqlite_template(f"sqlite:///{file}")
    give_to_root(monkeypatch, file)
    variables = {"RESTANTE_INSTANCE": str(tmp_path), "RESTANTE_SECRET_KEY": SECRET_KEY}
    result = CliRunner().invoke(main, ["tenant", "list"], env=variables)
    assert f"{file} belongs to root" in result.output


def test_new_database_may_be_in_a_shared_folder_of_root(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The container image has such a folder, for a user who is only in its group."""
    give_to_root(monkeypatch, tmp_path)
    monkeypatch.setattr(os, "access", lambda path, _mode: Path(path).exists())
    check_owner(tmp_path / "restante.db")
    check_owner(tmp_path / "instance/restante.db")


def test_runtime_folder_of_root_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_RUNTIME_DIR", "/tmp")  # noqa: S108 - The path must be short.
    give_to_root(monkeypatch, Path("/tmp"))  # noqa: S108 - As above.
    with pytest.raises(SettingsError, match="belongs to root"):
        run_folder(f"sqlite:///{tmp_path}/restante.db")
