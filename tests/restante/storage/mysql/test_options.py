"""Test that each parameter and password in a MySQL URL either works or is rejected with a remedy."""

from __future__ import annotations

import logging
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from restante.storage.engine import make_engine
from restante.storage.mysql.tls import TlsMode
from restante.storage.url import check_database_url, parse_database_url
from tests.support.vectors.tls_modes import MODES

pytestmark = pytest.mark.quick


@pytest.mark.parametrize(("query", "mode"), MODES.items())
def test_parameters_select_the_tls_mode(query: str, mode: TlsMode | None) -> None:
    assert parse_database_url(f"mysql://u:p@db/mail?{query}").options.tls.mode is mode


@pytest.mark.parametrize(
    ("query", "remedy"),
    [
        ("ssl-mod=REQUIRED", "Write ssl-mode instead"),
        ("ssl-mode=hunter2", "Use ssl-mode=DISABLED, PREFERRED, REQUIRED"),
        ("ssl-mode=", "has no value for ssl-mode"),
        ("ssl", "name=value"),
        ("ssl=Amazon RDS", "Use ssl-mode="),
        ('ssl={"ca":"x"}', "ssl-ca=PATH"),
        ("ssl={", "ssl-ca=PATH"),
        ("ssl-mode=REQUIRED&ssl-mode=DISABLED", "two different values"),
        ("ssl-mode=REQUIRED&sslmode=disable", "sets both"),
        ("ssl-mode=REQUIRED&useSSL=false", "contradict"),
        ("ssl-mode=DISABLED&ssl-ca=/ca.pem", "contradict"),
        ("ssl-ca=/missing.pem", "No such file"),
        (f"ssl-ca={__file__}", "PEM file"),
        (f"ssl-cert={__file__}", "Check ssl-cert"),
        ("ssl-key=/client.key", "Add ssl-cert"),
        ("tls-version=TLSv1.1", "Use TLSv1.2"),
        ("charset=latin1", "charset=utf8mb4"),
        ("connect_timeout=0", "number of seconds"),
        ("pipelining=maybe", "auto, on or off"),
        ("connection_limit=5", "RESTANTE_DATABASE_SLOTS"),
        ("cloudSqlInstance=a:b:c", "unix_socket="),
        ("local_infile=1", "Remove it"),
        ("password=other", "gives the password twice"),
        ("password=a&hunter2=b", "%26"),
        ("ssl-ca=/a@b/c", "ambiguous"),
    ],
)
def test_unusable_parameter_is_rejected_with_a_remedy(query: str, remedy: str) -> None:
    with pytest.raises(ValueError, match=remedy) as raised:
        check_database_url(f"mysql://u:hunter2@db/mail?{query}")
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(
    "password",
    ["a@b", "a@b/c", "a@b/c?d", "a:b", "12/b", "a?b#c", "100%", "50%far", "a b+c", "ü日"],
)
def test_unencoded_password_is_accepted(password: str) -> None:
    address = parse_database_url(f"mysql://u@server:{password}@[fd00::1]:3307/mail?ssl=true")
    assert (address.url.username, address.url.password) == ("u@server", password)
    assert address.display_url == "mysql://u@server@[fd00::1]:3307/mail"


@given(st.text(min_size=1))
def test_any_encoded_password_survives_parsing_and_rendering(password: str) -> None:
    url = parse_database_url(f"mysql://u:{quote(password, safe='')}@db/mail?ssl-ca=/a+b").url
    assert url.password == password
    assert parse_database_url(url.render_as_string(hide_password=False)).url == url


def test_sockets_of_different_servers_have_different_identities() -> None:
    first, second = (
        parse_database_url(f"mysql://u:p@/mail?unix_socket=/cloudsql/project:region:{name}")
        for name in ("first", "second")
    )
    assert first.identity != second.identity


@pytest.mark.parametrize("rest", ["&ssl-mode=REQUIRED", ";password=hunter2", "&ssl=true?loc=UTC"])
def test_parameter_is_not_taken_for_part_of_the_database_name(rest: str) -> None:
    with pytest.raises(ValueError, match="Start the parameters with") as raised:
        parse_database_url(f"mysql://u@db/mail{rest}")
    assert "hunter2" not in str(raised.value)


def test_pool_does_not_log_with_the_level_of_restante(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "restante")
    assert not make_engine("mysql://u@db/mail").pool.logger.isEnabledFor(logging.INFO)
