"""`restante-agent webhook-serve`: its responses, output and startup."""

from __future__ import annotations

import json
import os
import ssl
import stat
import sys
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
import trustme
from click.testing import CliRunner
from joserfc.jwk import OKPKey

from restante.callbacks.challenge import new_challenge
from restante.callbacks.secrets import compute_challenge_response
from restante.callbacks.signing import WebhookKeys, build_signed_headers
from restante.egress.url import parse_url
from restante_agent.cli.main import main
from restante_agent.cli.webhook_serve import wait_for_keys
from restante_agent.errors import UnexpectedResponse, Unreachable
from testkit.processes import Process
from testkit.waiting import wait_until

pytestmark = pytest.mark.slow

KEY = OKPKey.generate_key("Ed25519")
BODY = b'{"event_id":"evt_1","type":"greeting","project":"main","payload":{"text":"\\u001b[31m"}}'
ORIGIN = "https://hooks.example.com"


def post(url: str, body: bytes, fields: dict[str, str], trust: ssl.SSLContext | None = None) -> Any:
    try:
        with urllib.request.urlopen(
            urllib.request.Request(url, body, fields), timeout=20, context=trust
        ) as answer:
            return answer.status, answer.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()


def sign(secret: str, path: str, body: bytes = BODY) -> dict[str, str]:
    now = datetime.now(UTC).replace(tzinfo=None)
    signer = WebhookKeys("kid-1", KEY, [secret])
    return build_signed_headers(
        parse_url(ORIGIN + path), body, message_id="evt_1", signer=signer, now=now
    )


@pytest.fixture
def jwks_url() -> Iterator[str]:
    """Serve only the key set, and yield the base URL."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200 if self.path == "/oauth/jwks.json" else 404)
            self.end_headers()
            jwk = {**KEY.as_dict(private=False), "kid": "kid-1"}
            self.wfile.write(json.dumps({"keys": [jwk]}).encode())

        def log_message(self, *args: Any) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_address[1]}"
        server.shutdown()


def start_receiver(log: Path, *args: str) -> tuple[Process, str]:
    """Start the receiver, and return its process and the URL that it prints."""
    command = [sys.executable, "-m", "restante_agent", "webhook-serve", *args]
    env = {name: value for name, value in os.environ.items() if not name.startswith("RESTANTE_")}
    process = Process(command, log=log, env=env)
    wait_until(
        lambda: "istening" in process.tail() or not process.is_running(), "the receiver listens"
    )
    output = process.tail()
    assert "istening" in output, output
    return process, output[output.index("http") :].split('"')[0].split(". ")[0]


def test_json_output_has_one_line_per_request(tmp_path: Path) -> None:
    secret_file, authority = tmp_path / "hook.secret", trustme.CA()
    files = tmp_path / "cert.pem", tmp_path / "key.pem"
    certificate = authority.issue_cert("127.0.0.1")
    certificate.cert_chain_pems[0].write_to_path(str(files[0]))
    certificate.private_key_pem.write_to_path(str(files[1]))
    trust = ssl.create_default_context()
    authority.configure_trust(trust)
    args = (
        "--secret-file",
        str(secret_file),
        "--port",
        "0",
        "--origin",
        ORIGIN,
        "--count",
        "2",
        "--json",
    )
    args += ("--cert", str(files[0]), "--key", str(files[1]))
    process, url = start_receiver(tmp_path / "log", *args)
    secret = secret_file.read_text().strip()
    assert stat.S_IMODE(secret_file.stat().st_mode) == 0o600
    with pytest.raises(urllib.error.URLError, match="certificate"):
        post(url, b"{}", {})
    challenge = new_challenge(bytes(16), url=url, secret=secret, now=datetime(2031, 5, 1))
    status, answer = post(f"{url}/hook", challenge.body, {}, trust)
    assert (status, json.loads(answer)) == (
        200,
        {"challenge_response": compute_challenge_response(secret, challenge.token)},
    )
    headers = sign(secret, "/hook?a=b")
    assert post(f"{url}/hook?a=b", BODY, headers, trust) == (204, b"")
    assert post(f"{url}/hook?a=b", BODY, headers, trust)[0] == 401
    assert post(f"{url}/hook", b"", {"Content-Length": "99999999"}, trust)[0] == 413
    assert post(f"{url}/", BODY + b" ", sign(secret, "/", BODY + b" "), trust)[0] == 204
    assert process.popen.wait(20) == 0
    lines = [json.loads(line) for line in process.tail().splitlines() if line.startswith("{")]
    kinds = ["listening", "failed", "challenge", "delivery", "rejected", "rejected", "delivery"]
    assert [line["kind"] for line in lines] == kinds
    assert lines[3]["body"] == json.loads(BODY)
    assert (lines[3]["webhook_id"], lines[3]["url"]) == ("evt_1", f"{ORIGIN}/hook?a=b")
    assert lines[4]["reason"] == "The request is a replay of an earlier delivery."
    assert secret not in process.tail()


def test_text_output_with_server_key_verification(tmp_path: Path, jwks_url: str) -> None:
    secret_file = tmp_path / "hook.secret"
    secret_file.write_text("a secret of more than thirty-two bytes\n")
    args = ("--secret-file", str(secret_file), "--port", "0", "--origin", ORIGIN, "--url", jwks_url)
    process, url = start_receiver(tmp_path / "log", *args, "--count", "1", "--status", "202")
    secret = secret_file.read_text().strip()
    assert post(f"{url}/hook", BODY, sign(secret, "/other"))[0] == 401
    assert post(f"{url}/hook", BODY, sign(secret, "/hook"))[0] == 202
    assert process.popen.wait(20) == 0
    output = process.tail()
    assert (
        "rejected 401  The signature is invalid for POST https://hooks.example.com/hook" in output
    )
    assert 'delivery 202  evt_1  greeting  main  {"text":"' in output
    assert "\x1b" not in output


@pytest.mark.parametrize(
    ("args", "code", "message"),
    [
        (["--secret-file", "{empty}"], 2, "is empty"),
        (["--secret-file", "{folder}/no/where"], 2, "--secret-file cannot be used"),
        (["--secret-file", "{bad}"], 2, "base64"),
        (["--secret-file", "{good}", "--cert", "x"], 2, "--cert and --key must be used together"),
        (
            ["--secret-file", "{good}", "--cert", "x", "--key", "x"],
            2,
            "--cert or --key cannot be loaded",
        ),
        (["--secret-file", "{good}", "--origin", "hooks"], 2, "'hooks'"),
        (["--secret-file", "{good}", "--host", "192.0.2.1"], 2, "Cannot listen on"),
        (
            ["--secret-file", "{good}", "--url", "http://127.0.0.1:1", "--give-up", "0"],
            6,
            "No response from http://127.0.0.1:1",
        ),
        ([], 2, "Missing option '--secret-file'"),
    ],
)
def test_invalid_options_are_explained(
    tmp_path: Path, args: list[str], code: int, message: str
) -> None:
    for name, text in (("empty", ""), ("bad", "whsec_?"), ("good", "x" * 32)):
        (tmp_path / name).write_text(text)
    files = {name: tmp_path / name for name in ("empty", "bad", "good")}
    formatted = [word.format(folder=tmp_path, **files) for word in args]
    result = CliRunner().invoke(main, ["webhook-serve", *formatted], env={"RESTANTE_URL": None})
    assert result.exit_code == code
    assert message in result.stderr


class StartingServer:
    """A key fetcher that succeeds from call number `after` on, with a fake clock."""

    def __init__(self, after: int) -> None:
        self.after, self.calls, self.now = after, 0, 0.0

    def __call__(self) -> dict[str, Any]:
        self.calls += 1
        if self.calls < self.after:
            raise Unreachable("No response.")
        return {"keys": []}

    def sleep(self, seconds: float) -> None:
        self.now += seconds

    def wait(self, give_up_seconds: float) -> None:
        wait_for_keys(self, give_up_seconds, sleep=self.sleep, monotonic=lambda: self.now)


def test_startup_waits_for_the_server(capsys: pytest.CaptureFixture[str]) -> None:
    keys = StartingServer(after=5)
    keys.wait(60)
    assert keys.calls == 5
    output = capsys.readouterr().err
    assert output == ("No response. Retrying for up to 60 s.\n")


def test_startup_gives_up_after_the_limit() -> None:
    keys = StartingServer(after=10_000)
    with pytest.raises(Unreachable):
        keys.wait(60)
    assert 50 < keys.now <= 60
    keys = StartingServer(after=2)
    with pytest.raises(Unreachable):
        keys.wait(0)
    assert keys.calls == 1


def test_startup_fails_at_once_on_a_permanent_error() -> None:
    def wrong() -> dict[str, Any]:
        raise UnexpectedResponse("http://x/oauth/jwks.json is not a key set")

    with pytest.raises(UnexpectedResponse):
        wait_for_keys(wrong, 60, sleep=lambda _: pytest.fail("must not wait"))
