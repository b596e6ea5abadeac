"""Test settings, their error messages and the instance files."""

from __future__ import annotations

import os
import stat
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from restante.operations.instance_dir import (
    InstanceError,
    lock_for_serving,
    write_private,
)
from restante_server.config import Settings, SettingsError, load_settings

pytestmark = pytest.mark.quick

SECRET = "a-secret-key-for-tests-that-is-long-enough"
OIDC = {
    "oidc_issuer": "https://idp.example",
    "oidc_client_id": "id",
    "oidc_client_secret": "secret",
}
SERVER = "mysql://restante:hidden-password@db.example/restante"


@pytest.fixture(autouse=True)
def no_settings_of_this_machine(monkeypatch: pytest.MonkeyPatch) -> None:

    for name in os.environ:
        if name.startswith("RESTANTE_"):
            monkeypatch.delenv(name)


def load(folder: Path, **given: Any) -> Settings:
    return load_settings(instance=folder, **given)


def setting_errors(folder: Path, **given: Any) -> list[str]:
    with pytest.raises(SettingsError) as caught:
        load(folder, **given)
    return caught.value.errors


def test_defaults_use_embedded_sqlite(tmp_path: Path) -> None:
    settings = load(tmp_path)
    assert settings.embedded
    assert settings.database_file == tmp_path / "restante.db"
    assert settings.public_url == "http://127.0.0.1:8000"
    assert (settings.lease_seconds, settings.max_attempts, settings.max_releases) == (60, 5, 100)
    assert (settings.retention_days, settings.heartbeat_seconds) == (30, 30)
    assert settings.payload_limit_bytes == 256 * 1024


def test_settings_come_from_the_environment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RESTANTE_LEASE_SECONDS", "120")
    monkeypatch.setenv("RESTANTE_RETENTION_DAYS", "0.0001")
    monkeypatch.setenv("RESTANTE_RETENTION_UNSETTLED", "keep")
    monkeypatch.setenv("RESTANTE_INSTANCE", str(tmp_path))
    settings = load_settings()
    assert settings.lease_seconds == 120
    assert settings.retention_days == 0.0001
    assert settings.retention_unsettled == "keep"
    assert settings.instance == tmp_path


@pytest.mark.parametrize(
    ("setting", "value", "words"),
    [
        ("lease_seconds", 0, "RESTANTE_LEASE_SECONDS"),
        ("lease_seconds", 43_201, "RESTANTE_LEASE_SECONDS"),
        ("lease_seconds", "soon", "integer"),
        ("max_attempts", 101, "RESTANTE_MAX_ATTEMPTS"),
        ("retention_days", 0, "greater than 0"),
        ("retention_days", "inf", "RESTANTE_RETENTION_DAYS"),
        ("archive_days", 0, "RESTANTE_ARCHIVE_DAYS"),
        ("retention_unsettled", "drop", "keep"),
        ("maintenance", "maybe", "RESTANTE_MAINTENANCE"),
        ("heartbeat_seconds", -1, "RESTANTE_HEARTBEAT_SECONDS"),
        ("trusted_proxies", -1, "RESTANTE_TRUSTED_PROXIES"),
        ("database_url", "not a url", "not a valid database URL"),
        ("database_url", "postgresql://h/d", "unsupported database"),
        ("database_url", "mysql://h", "has no database name"),
        ("database_url", "mysql://h:port/d", "not a valid database URL"),
        ("database_url", "mysql://h,/d", "not a valid database URL"),
        ("database_url", "mariadb://h,i/d", "lists several hosts"),
        ("database_url", "sqlite://", "has no database name"),
        ("database_url", "sqlite:///:memory:", "in-memory"),
        ("public_url", "http://mail.example", "unencrypted"),
        ("public_url", "https://mail.example/restante", "without a path"),
        ("public_url", "https://mail.example/", "without a path"),
        ("public_url", "https://Mail.example", "lowercase"),
        ("public_url", "https://mail.example:443", "default port"),
        ("public_url", "https://u:p@mail.example", "a user name"),
        ("public_url", "https://mail.example.", "trailing slash or dot"),
        ("public_url", "https://b\u00fccher.example", "xn--"),
        ("public_url", "ftp://mail.example", "is not a valid URL"),
        ("public_url", "https://mail.example:99999", "is not a valid URL"),
        ("secret_key", "short", "too easy to guess"),
        ("secret_key", "a" * 64, "too easy to guess"),
        ("oidc_issuer", "http://idp.example", "https"),
        ("oidc_issuer", "https://idp.example/?x=1", "query"),
        ("oidc_issuer", "https://user@idp.example", "is not a valid URL"),
        ("oidc_issuer", "idp.example", "https"),
        ("oidc_issuer", "https://[idp", "is not a valid URL"),
        ("oidc_issuer", "https://login.microsoftonline.com/common/v2.0", "TENANT_ID"),
        ("mcp_allowed_origins", "*", "wildcard"),
        ("mcp_allowed_origins", "https://claude.ai/", "Use https://claude.ai"),
        ("oidc_issuer", "https://idp.example/.well-known/openid-configuration", "issuer field"),
        ("oidc_email_claim", " , ", "at least one claim"),
        ("oidc_required_claims", "hd", "claim=value"),
        ("oidc_scope", "openid email,groups", "space-separated"),
        ("oidc_scope", "email", "openid"),
        ("oidc_scope", "", "openid"),
        ("oidc_groups", "ops=acme:operator", "JSON object"),
        ("oidc_groups", "[]", "must map at least one group"),
        ("oidc_groups", "{}", "must map at least one group"),
        ("oidc_groups", '{"a": "acme:operator", "a": "x:operator"}', "more than once"),
        ("oidc_groups", '{"a": "acme:king"}', "'acme:king'"),
        ("oidc_groups", '{"a": "operator"}', "invalid role"),
        ("oidc_groups", '{"a": "acme:platform_admin"}', "invalid role"),
        ("oidc_groups", '{"a": []}', "assigns no role"),
        ("oidc_groups", '{"a": 1}', "invalid role"),
        ("egress_allow", "10.0.0.0/8,host", "neither host:port nor a CIDR"),
        ("egress_ca_file", "/nowhere/ca.pem", "not a file"),
    ],
)
def test_error_names_the_invalid_setting(
    tmp_path: Path, setting: str, value: object, words: str
) -> None:
    (fault,) = setting_errors(tmp_path, **{setting: value})
    assert fault.startswith(f"RESTANTE_{setting.upper()} ")
    assert words in fault
    assert fault.endswith(".")
    assert not fault.endswith("..")


def test_all_errors_are_reported_together(tmp_path: Path) -> None:
    assert len(setting_errors(tmp_path, lease_seconds=0, max_attempts=0, public_url="x")) == 3


@pytest.mark.parametrize(
    ("given", "words"),
    [
        ({"maintenance": "off"}, "RESTANTE_MAINTENANCE=off"),
        ({"payload_limit_bytes": 128 * 1024, "body_limit_bytes": 64 * 1024}, "larger than"),
        ({"oidc_issuer": "https://idp.example"}, "must be set together"),
        (OIDC | {"oidc_client_secret": "two\nlines"}, "must be printable ASCII"),
        (OIDC | {"oidc_email_claim": "upn"}, "requires RESTANTE_OIDC_TRUST_EMAIL"),
        ({"oidc_groups_claim": "groups"}, "RESTANTE_OIDC_GROUPS"),
        ({"oidc_groups": '{"a": "b:operator"}'}, "RESTANTE_OIDC_GROUPS_CLAIM"),
        (
            {"oidc_groups": '{"a": "b:operator"}', "oidc_groups_claim": "groups"},
            "RESTANTE_OIDC_ISSUER",
        ),
    ],
)
def test_conflicting_settings_are_rejected(
    tmp_path: Path, given: dict[str, Any], words: str
) -> None:
    (fault,) = setting_errors(tmp_path, **given)
    assert words in fault


@pytest.mark.parametrize(
    "url",
    [
        "https://mail.example",
        "https://mail.example:8443",
        "http://127.0.0.1:8000",
        "http://localhost",
        "http://[::1]:8000",
    ],
)
def test_valid_public_url_is_accepted(tmp_path: Path, url: str) -> None:
    assert load(tmp_path, public_url=url).public_url == url


def test_secrets_are_not_shown(tmp_path: Path) -> None:
    settings = load(tmp_path, database_url=SERVER, secret_key=SECRET)
    assert SECRET not in repr(settings)
    assert settings.secret_keys == (SECRET,)
    assert not [f for f in setting_errors(tmp_path, secret_key="weak-and-secret") if "weak" in f]


def test_loading_the_settings_creates_no_secret_key(tmp_path: Path) -> None:
    assert load(tmp_path / "i").secret_keys == ()
    assert list(tmp_path.iterdir()) == []


def test_previous_key_does_not_replace_a_missing_key(tmp_path: Path) -> None:
    assert load(tmp_path, secret_key_previous=SECRET).secret_keys == ()


def test_one_serve_per_sqlite_file(tmp_path: Path) -> None:

    held = lock_for_serving(tmp_path / "a.db")
    with pytest.raises(InstanceError, match=str(os.getpid())):
        lock_for_serving(tmp_path / "a.db")
    os.close(lock_for_serving(tmp_path / "b.db"))
    os.close(held)
    os.close(lock_for_serving(tmp_path / "a.db"))


def test_a_second_serve_waits_for_the_workers_of_one_that_was_killed(tmp_path: Path) -> None:
    file = tmp_path / "a.db"
    held = lock_for_serving(file)
    with subprocess.Popen(["true"]) as ended:
        ended.wait()
    os.ftruncate(held, 0)
    os.pwrite(held, f"{ended.pid}\n".encode(), 0)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(lock_for_serving, file)
        with pytest.raises(TimeoutError):
            waiting.result(timeout=0.2)
        os.close(held)
        os.close(waiting.result(timeout=30))


def test_write_private_replaces_the_file(tmp_path: Path) -> None:
    file = tmp_path / "f"
    write_private(file, "one")
    write_private(file, "two")
    assert file.read_text() == "two"
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert [path.name for path in tmp_path.iterdir()] == ["f"]
