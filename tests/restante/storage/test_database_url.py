"""Test parsing of single-host and multi-host database URLs."""

from __future__ import annotations

import pytest
from sqlalchemy.engine import make_url

from restante.storage.url import parse_database_url

pytestmark = pytest.mark.quick


@pytest.mark.parametrize(
    "text",
    [
        "mysql://user:p%40ss@db/name?ssl_ca=/ca.pem",
        "mysql://user:a,b@db:3307/name",
        "mysql://user@[fd00::7]:3307/name",
        "mariadb://db/name",
        "sqlite:////var/lib/a,b.db",
        "sqlite:///relative.db",
    ],
)
def test_single_host_url_parses_like_sqlalchemy(text: str) -> None:
    address = parse_database_url(text)
    assert address.url == make_url(text)
    assert len(address.hosts) == (0 if text.startswith("sqlite") else 1)


def test_multi_host_url_parses_hosts_and_ports() -> None:
    address = parse_database_url(
        "mysql://u:a,b%2Fc@db1,db2:3307,[fd00::3]:3308/mail?ssl_ca=/a,b.pem"
    )
    assert address.hosts == (("db1", 3306), ("db2", 3307), ("fd00::3", 3308))
    assert address.url == make_url("mysql://u:a,b%2Fc@db1/mail?ssl_ca=/a,b.pem")


@pytest.mark.parametrize(
    "text",
    [
        "mysql://u@db1,/mail",
        "mysql://u@,db1/mail",
        "mysql://u@db1,db1:3306/mail",
        "mysql://u@db1:a,db2/mail",
        "mysql://u@db1:one/mail",
        "no url",
        "mysql://u@db:65536/mail",
        "mysql://u@fd00::7/mail",
    ],
)
def test_invalid_host_list_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match=r"valid|twice"):
        parse_database_url(text)


def test_identity_ignores_host_order() -> None:
    first, other = "mysql://u:p@b:3307,a/mail", "mysql://v:q@a,b:3307/mail"
    assert parse_database_url(first).identity == parse_database_url(other).identity
    assert parse_database_url(first).identity != parse_database_url("mysql://u:p@a,c/mail").identity
    assert "u:p" not in parse_database_url(first).identity
    # matches the file names of earlier releases
    assert parse_database_url("mysql://u:p@a/mail").identity == "mysql|a|None|mail"
    assert (
        parse_database_url("mysql://a/mail").location
        == parse_database_url("mariadb://a/mail").location
    )


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("mysql://u:secret@db/mail?ssl_cert=a&ssl_key_password=secret", "mysql://u@db:3306/mail"),
        ("mariadb+pymysql://db:3307/mail", "mariadb+pymysql://db:3307/mail"),
        ("mysql://u:secret@db1,[fd00::3]:3308/mail", "mysql://u@db1:3306,[fd00::3]:3308/mail"),
        ("sqlite:////var/lib/mail.db", "sqlite:////var/lib/mail.db"),
    ],
)
def test_display_url_hides_secrets(text: str, shown: str) -> None:
    assert parse_database_url(text).display_url == shown
