"""Test that the relay reads a MySQL URL's TLS parameters as the server does."""

from __future__ import annotations

import ssl
from pathlib import Path
from urllib.parse import parse_qsl

import pytest
import trustme

from restante.storage.mysql.tls import TlsMode
from restante_agent.errors import ConfigurationError
from restante_agent.outbox.database import Database
from restante_agent.outbox.mysql_options import build_connect_args
from tests.support.vectors.tls_modes import MODES


@pytest.fixture(scope="module")
def pem(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a file that can serve as a CA file and as a client certificate."""
    path = tmp_path_factory.mktemp("tls") / "both.pem"
    trustme.CA().issue_cert("client").private_key_and_cert_chain_pem.write_to_path(path)
    return path


@pytest.mark.parametrize(("query", "mode"), MODES.items())
def test_parameters_select_the_same_mode_as_on_the_server(
    pem: Path, query: str, mode: TlsMode | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", str(pem))  # The system's file is slow to load.
    given = {
        name: str(pem) if value.endswith(".pem") else value for name, value in parse_qsl(query)
    }
    arguments = build_connect_args(given, None)
    found = TlsMode.DISABLED if arguments.get("ssl_disabled") else TlsMode.PREFERRED
    if context := arguments.get("ssl"):
        checks = (context.verify_mode == ssl.CERT_REQUIRED) + context.check_hostname
        found = TlsMode(TlsMode.REQUIRED + checks)
    assert found is (TlsMode.PREFERRED if mode is None else mode)


def test_tls_version_limits_the_protocol() -> None:
    context = build_connect_args({"tls-version": "TLSv1.3"}, None)["ssl"]
    assert context.minimum_version is ssl.TLSVersion.TLSv1_3
    with pytest.raises(ConfigurationError, match="tls-version"):
        build_connect_args({"tls-version": "TLSv1.1"}, None)


@pytest.mark.parametrize(
    "query",
    ["ssl-mod=REQUIRED", "ssl=Amazon RDS", "ssl-mode=REQUIRED&useSSL=false", "ssl-ca=/missing.pem"],
)
def test_unusable_parameter_is_rejected_with_the_right_spelling(query: str) -> None:
    with pytest.raises(ConfigurationError, match=r"ssl-mode=|Set ssl-ca"):
        Database(f"jdbc:mysql://db/shop?user=app&{query}")
