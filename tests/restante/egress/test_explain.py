"""Test `restante egress check`, egress settings and behaviour under gevent."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest
import trustme
from click.testing import CliRunner, Result

from restante.egress.explain import AddressFinding, UrlExplanation, explain_url
from restante.egress.policy import Policy, Purpose, parse_allowlist
from restante_server.cli.egress import _format_explanation
from restante_server.cli.main import main
from restante_server.config import SettingsError, load_settings
from restante_server.extensions import make_egress
from tests.restante.egress.canned import OK, PUBLIC, FakeResolver
from tests.restante.egress.servers import saying, serving
from tests.support.paths import ROOT


def explained(url: str, *answers: str, allow: str = "", error: str | None = None) -> UrlExplanation:
    return explain_url(
        url,
        Policy(allowlist=parse_allowlist(allow)),
        resolver=FakeResolver([answers], error=error),
        purpose=Purpose.CALLBACK,
        seconds=1,
    )


def test_every_address_of_a_host_is_explained() -> None:
    explanation = explained(
        "https://H.example.com", PUBLIC, "10.0.0.1", "192.168.0.1", allow="10.0.0.0/8"
    )
    assert (explanation.url, explanation.allowed, explanation.reason) == (
        "https://h.example.com/",
        False,
        "not_public",
    )
    assert explanation.addresses == (
        AddressFinding(PUBLIC, None, "public"),
        AddressFinding("10.0.0.1", None, "private use (RFC 1918), but 10.0.0.0/8 is allowed"),
        AddressFinding(
            "192.168.0.1",
            "not_public",
            "192.168.0.1 is in 192.168.0.0/16: private use (RFC 1918)",
        ),
    )
    assert explanation.remedy == (
        "add h.example.com:443 or its CIDR network to RESTANTE_EGRESS_ALLOW to allow this URL"
    )


@pytest.mark.parametrize(
    ("url", "reason", "remedy"),
    [
        (
            "https://10.0.0.1:9443/",
            "not_public",
            "add 10.0.0.1:9443 to RESTANTE_EGRESS_ALLOW to allow this URL",
        ),
        (
            "https://[fd00::1]/",
            "not_public",
            "add [fd00::1]:443 to RESTANTE_EGRESS_ALLOW to allow this URL",
        ),
        (
            "https://8.8.8.8/",
            "literal",
            "add 8.8.8.8:443 to RESTANTE_EGRESS_ALLOW to allow this URL",
        ),
        ("https://n8n/", "single_label", "add n8n:443 to RESTANTE_EGRESS_ALLOW to allow this URL"),
        (
            "https://n8n.lan/",
            "private_name",
            "add n8n.lan:443 to RESTANTE_EGRESS_ALLOW to allow this URL",
        ),
        ("https://169.254.169.254/", "metadata", "no setting can allow this URL"),
        ("http://h.example.com/", "scheme", None),
        ("nonsense", "scheme", None),
    ],
)
def test_explanation_suggests_a_remedy(url: str, reason: str, remedy: str | None) -> None:
    explanation = explained(url)
    assert (explanation.allowed, explanation.reason, explanation.remedy) == (False, reason, remedy)


@pytest.mark.parametrize(
    ("url", "answer", "why"),
    [
        ("https://metadata.google.internal/", "169.254.169.254", "169.254.169.254 is in"),
        (
            "https://h.example.com:22/",
            "64:ff9b::a9fe:a9fe",
            "64:ff9b::a9fe:a9fe embeds an IPv4 address",
        ),
        ("https://n8n/", "fe80::1%eth0", "the DNS lookup returned"),
    ],
)
def test_ineffective_allowlist_entry_is_not_suggested(url: str, answer: str, why: str) -> None:
    remedy = explained(url, answer).remedy
    assert remedy is not None
    assert remedy.startswith(f"no setting can allow this URL: {why}")


@pytest.mark.parametrize("entry", ["10.0.0.1:9443", "[fd00::1]:443", "n8n:443", "n8n.lan:443"])
def test_suggested_remedy_allows_the_url(entry: str) -> None:
    url = f"https://{entry}/"
    assert not explained(url, "10.0.0.1").allowed
    explanation = explained(url, "10.0.0.1", allow=entry)
    assert (explanation.allowed, explanation.why) == (
        True,
        "the server's settings explicitly allow this host",
    )


def test_failed_lookup_is_reported_as_lookup_failure() -> None:
    explanation = explained("https://h.example.com/", error="no such name")
    assert (explanation.allowed, explanation.reason, explanation.why) == (
        False,
        "lookup",
        "no such name",
    )


def check(folder: Path, *arguments: str, **settings: str) -> Result:
    env = {f"RESTANTE_{name.upper()}": value for name, value in settings.items()}
    env["RESTANTE_INSTANCE"] = str(folder)
    return CliRunner().invoke(main, ["egress", "check", *arguments], env=env)


def test_command_prints_json_and_exits_by_verdict(tmp_path: Path) -> None:
    refused = check(tmp_path, "https://127.0.0.1:9443/", "--json")
    assert refused.exit_code == 1
    assert json.loads(refused.stdout)["reason"] == "not_public"
    allowed = check(tmp_path, "https://127.0.0.1:9443/", "--json", egress_allow="127.0.0.1:9443")
    assert allowed.exit_code == 0
    assert json.loads(allowed.stdout) == {
        "url": "https://127.0.0.1:9443/",
        "allowed": True,
        "reason": None,
        "why": "the server's settings explicitly allow this host",
        "remedy": None,
        "addresses": [
            {
                "address": "127.0.0.1",
                "refused": None,
                "why": "loopback (RFC 1122 section 3.2.1.3), but the host is explicitly allowed",
            }
        ],
    }


def test_command_prints_readable_text(tmp_path: Path) -> None:
    output = check(tmp_path, "https://10.0.0.1/").stdout
    assert output == (
        "Blocked (not_public): 10.0.0.1 is in 10.0.0.0/8: private use (RFC 1918).\n"
        "Add 10.0.0.1:443 to RESTANTE_EGRESS_ALLOW to allow this URL.\n"
    )


def test_refused_addresses_are_listed_first() -> None:
    explanation = explained(
        "https://h.example.com/", *(f"1.1.1.{n}" for n in range(30)), "10.0.0.1"
    )
    lines = _format_explanation(explanation).splitlines()
    assert lines[1].startswith("  10.0.0.1: blocked")
    assert lines[11] == "  and 21 more"


def test_command_supports_oidc_flag(tmp_path: Path) -> None:
    issuer = "http://127.0.0.1:9000"
    settings = {"oidc_issuer": issuer, "oidc_client_id": "a", "oidc_client_secret": "b"}
    assert check(tmp_path, issuer, "--oidc", **settings).exit_code == 0
    assert check(tmp_path, issuer, **settings).exit_code == 1


def test_connect_flag_tells_tls_and_connection_failures_apart(
    authority: trustme.CA, ca_file: Path, tmp_path: Path
) -> None:
    def connect(port: int, **settings: str) -> tuple[int, str]:
        host = f"localhost:{port}"
        result = check(tmp_path, f"https://{host}/", "--connect", egress_allow=host, **settings)
        return result.exit_code, result.stdout

    with serving(authority, saying(OK), name="localhost") as server:
        status, output = connect(server.port, egress_ca_file=str(ca_file))
        assert (status, "Connected: " in output) == (0, True)
        status, output = connect(server.port)
        assert (status, "Failed (tls): " in output) == (1, True)
        assert "RESTANTE_EGRESS_CA_FILE" in output
    status, output = connect(1)
    assert (status, "Failed (connect): " in output) == (1, True)


def test_client_is_built_from_settings(
    authority: trustme.CA, ca_file: Path, tmp_path: Path
) -> None:
    with serving(authority, saying(OK), name="localhost") as server:
        settings = load_settings(
            instance=tmp_path, egress_allow=f"localhost:{server.port}", egress_ca_file=ca_file
        )
        url = f"https://localhost:{server.port}/"
        assert make_egress(settings).send("POST", url, headers={}, body=b"{}").body == b"ok"


@pytest.mark.parametrize(
    ("setting", "value", "words"),
    [
        ("egress_own", "h.example.com:443", "is not a host name, IP address or CIDR network"),
        ("egress_ports", "443,https", "is not a valid port"),
        ("oidc_issuer", "https://user@idp.example.com", "is not a valid URL"),
        ("oidc_issuer", "https://idp.example.com/#a", "is not a valid URL"),
    ],
)
def test_invalid_setting_prevents_startup(
    tmp_path: Path, setting: str, value: str, words: str
) -> None:
    with pytest.raises(SettingsError, match=words) as refused:
        load_settings(instance=tmp_path, **{setting: value})
    assert refused.value.errors[0].startswith(f"RESTANTE_{setting.upper()} ")


def test_ca_file_without_certificates_prevents_startup(tmp_path: Path) -> None:
    empty = tmp_path / "ca.pem"
    empty.write_text("nothing\n")
    with pytest.raises(SettingsError, match="contains no readable PEM certificate"):
        load_settings(instance=tmp_path, egress_ca_file=empty)


@pytest.mark.slow
def test_lookups_and_calls_are_cooperative_under_gevent(
    authority: trustme.CA, ca_file: Path
) -> None:
    with serving(authority, saying(OK)) as server:
        program = [sys.executable, "-m", "tests.restante.egress.cooperative"]
        run = subprocess.run(
            [*program, str(server.port), str(ca_file)],
            cwd=ROOT,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
    assert (run.stdout, run.returncode) == ("cooperative 200 ok\n", 0), run.stderr
