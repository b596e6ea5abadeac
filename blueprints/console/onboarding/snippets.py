"""The commands and programs that the Connect tab offers for each kind of client.

Shell snippets have no comments, because an interactive zsh treats `#` as an ordinary character.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from blueprints.console.callbacks.commands import CallbackCommands

SECRET_PLACEHOLDER = "YOUR_CLIENT_SECRET"


@dataclass(frozen=True, slots=True, kw_only=True)
class ConnectionDetails:
    """The values that are filled into the snippets.

    Attributes:
        project: The slug of the project to work in, or None if the agent cannot claim in any.
        secret: A client secret that was just created, or None for a placeholder.
        must_sign: Whether the tenant requires signed write requests.
    """

    url: str
    agent_id: str
    project: str | None
    must_sign: bool
    secret: str | None = field(default=None, repr=False)


@dataclass(frozen=True, slots=True)
class Step:
    """One instruction with its code. `kind` is `install`, `shell`, or the name of a file to save."""

    title: str
    code: str
    note: str = ""
    kind: str = "shell"


@dataclass(frozen=True, slots=True)
class Guide:
    """The steps for one kind of client. `name` identifies it in URLs, and `docs` is a docs page."""

    name: str
    title: str
    docs: str
    steps: Sequence[Step]


_INSTALL_PYTHON = Step(
    "Install the Python SDK and its command",
    "python3 -m venv .venv-agent\n. .venv-agent/bin/activate\npip install ./sdk/python",
    "Run this in a clone of the Restante repository. For a published release, replace ./sdk/python "
    "with restante-agent. It needs Python 3.11 or newer.",
    kind="install",
)
_INSTALL_JAVASCRIPT = Step(
    "Install the JavaScript SDK",
    'npm install "$(npm pack --silent ./sdk/js)"',
    "Replace ./sdk/js with the path to that folder in a clone of the Restante repository. For a "
    "published release, run npm install restante-agent. It needs Node.js 18 or newer.",
    kind="install",
)
_PYTHON_AGENT = """\
from restante_agent import Agent, Client


def handle(delivery):
    print(delivery.event)  # Do your work here. The data is in delivery.event.payload.
    return {"ok": True}  # Returning acknowledges the event, with this result.


Agent(Client(), handle).run()"""
_JAVASCRIPT_AGENT = """\
import { Agent, Client } from "restante-agent";

async function handle({ event }) {
  console.log(event.event_id, event.payload); // Do your work here.
  return { ok: true }; // Returning acknowledges the event, with this result.
}

await new Agent(new Client(), handle).run();"""
_LISTEN_NOTE = (
    "The command prints and acknowledges each event. To run your own program for each event, "
    "replace --print with --exec COMMAND."
)
_CURL_POST = r"""TOKEN=$(curl -fsS "$RESTANTE_URL/oauth/token" -d grant_type=client_credentials \
  -u "$RESTANTE_CLIENT_ID:$RESTANTE_CLIENT_SECRET" | jq -r .access_token)
post() {
  curl -sS --fail-with-body "$RESTANTE_URL/api/v1/agents/me/$1" -d "$2" \
    -H "Authorization: Bearer $TOKEN" -H "Content-Type: application/json"
}"""
_CURL_SIGNED_POST = r"""GRANT=$(curl -fsS "$RESTANTE_URL/oauth/token" -d grant_type=client_credentials \
  -u "$RESTANTE_CLIENT_ID:$RESTANTE_CLIENT_SECRET")
TOKEN=$(printf %s "$GRANT" | jq -r .access_token)
KEY_ID=$(printf %s "$GRANT" | jq -r .signing_key_id)
KEY=$(printf %s "$GRANT" | jq -r .signing_key)
post() {
  digest="sha-256=:$(printf %s "$2" | openssl dgst -sha256 -binary | base64):"
  now=$(date +%s)
  params='("@method" "@authority" "@path" "content-digest")'
  params="$params;created=$now;expires=$((now + 60))"
  params="$params;keyid=\"$KEY_ID\";nonce=\"$(openssl rand -hex 16)\""
  signature=$(printf '"%s": %s\n"%s": %s\n"%s": %s\n"%s": %s\n"%s": %s' \
    @method POST @authority "${RESTANTE_URL#*://}" @path "/api/v1/agents/me/$1" \
    content-digest "$digest" @signature-params "$params" |
    openssl dgst -sha256 -binary -hmac "$KEY" | base64)
  curl -sS --fail-with-body "$RESTANTE_URL/api/v1/agents/me/$1" -d "$2" \
    -H "Authorization: Bearer $TOKEN" -H "Content-Type: application/json" \
    -H "Content-Digest: $digest" -H "Signature-Input: sig1=$params" \
    -H "Signature: sig1=:$signature:"
}"""
_CURL_CLAIM = r"""while CLAIM=$(post inbox/claim '{"limit": 1, "wait_seconds": 20}') &&
  [ "$(printf %s "$CLAIM" | jq '.events | length')" = 0 ]; do echo "Waiting for an event"; done
printf %s "$CLAIM" | jq '.events[0].payload // .'
post "inbox/$(printf %s "$CLAIM" | jq -r '.events[0].event_id')/ack" \
  "$(printf %s "$CLAIM" | jq -c '.events[0] | {claim_generation, result: {ok: true}}')" | jq"""


def format_environment(
    url: str, client_id: str, secret: str | None, project: str | None = None
) -> str:
    """Return the `export` lines for the variables that the SDKs and `restante-agent` read."""
    variables = {
        "RESTANTE_URL": url,
        "RESTANTE_CLIENT_ID": client_id,
        "RESTANTE_CLIENT_SECRET": secret or SECRET_PLACEHOLDER,
        "RESTANTE_PROJECT": project,
    }
    return "\n".join(
        f"export {name}={shlex.quote(value)}" for name, value in variables.items() if value
    )


def build_guides(details: ConnectionDetails, callback: CallbackCommands) -> list[Guide]:
    """Return a guide for each kind of client, in the order in which the tab shows them."""
    environment = Step(
        "Set the credentials",
        format_environment(details.url, details.agent_id, details.secret, details.project),
        "" if details.secret else f"Replace {SECRET_PLACEHOLDER} with the agent's client secret.",
    )
    listen = Step("Receive events", "restante-agent listen --print", _LISTEN_NOTE)
    python = (
        Step("Save this as agent.py", _PYTHON_AGENT, kind="agent.py"),
        Step("Run the agent", "python agent.py"),
    )
    javascript = (
        Step("Save this as agent.mjs", _JAVASCRIPT_AGENT, kind="agent.mjs"),
        Step("Run the agent", "node agent.mjs"),
    )
    curl = _build_curl_steps(must_sign=details.must_sign)
    listen_as_agent = replace(listen, code=_format_command(details, "listen --print"))
    device = (_build_login_step(details), listen_as_agent)
    writing = "how-to/write-an-agent"
    return [
        Guide("cli", "CLI", "reference/cli", (_INSTALL_PYTHON, environment, listen)),
        Guide("python", "Python", writing, (_INSTALL_PYTHON, environment, *python)),
        Guide("javascript", "JavaScript", writing, (_INSTALL_JAVASCRIPT, environment, *javascript)),
        _build_harness_guide(details, "claude", "Claude Code"),
        _build_harness_guide(details, "codex", "Codex"),
        Guide("curl", "curl", "get-started/first-event-with-curl", (environment, *curl)),
        Guide("device", "Device login", "reference/cli", (_INSTALL_PYTHON, *device)),
        _build_callback_guide(callback, environment),
    ]


def _build_callback_guide(commands: CallbackCommands, environment: Step) -> Guide:
    secret = Step(
        "Create a secret, and start your receiver with it",
        commands.create_secret,
        "Restante posts the agent's events to the receiver. The documentation has one to copy.",
    )
    register = Step(
        "Register the receiver's URL",
        commands.register,
        "A tenant admin then opens the printed link and selects Approve callback.",
    )
    steps = (_INSTALL_PYTHON, environment, secret, register)
    return Guide("callback", "Callback", "how-to/deliver-events-to-a-webhook", steps)


def _build_harness_guide(details: ConnectionDetails, name: str, title: str) -> Guide:
    connect = Step(
        f"Add the inbox to {title}",
        _format_command(details, f"connect {name} --write"),
        "This adds an MCP server, and a hook that wakes an idle session when an event arrives.",
    )
    start = Step(
        f"Start {title}",
        f'{name} "Check your Restante inbox."',
        ("Trust the new hook when Codex asks. " if name == "codex" else "")
        + "Anyone who can publish to this agent can put text in front of the model.",
    )
    steps = (_INSTALL_PYTHON, _build_login_step(details), connect, start)
    return Guide(name, title, "how-to/connect-claude-code-or-codex", steps)


def _build_login_step(details: ConnectionDetails) -> Step:
    # A secret in the environment would take precedence over the login.
    return Step(
        "Log in on the agent's machine",
        f"unset RESTANTE_CLIENT_SECRET\n{_format_command(details, 'login')}",
        "The command prints a link and a code, which a tenant admin approves in the console. It "
        "needs no client secret.",
    )


def _build_curl_steps(*, must_sign: bool) -> tuple[Step, Step]:
    if must_sign:
        setup = Step(
            "Get an access token and its signing key",
            _CURL_SIGNED_POST,
            "This tenant requires signed requests (RFC 9421), so you need jq and OpenSSL. The "
            "token and its key last 10 minutes.",
        )
    else:
        setup = Step(
            "Get an access token",
            _CURL_POST,
            "You need jq. The token lasts 10 minutes.",
        )
    return setup, Step("Claim and acknowledge one event", _CURL_CLAIM)


def _format_command(details: ConnectionDetails, command: str) -> str:
    """Return a `restante-agent` command that names the server and the agent."""
    first = f"restante-agent {command} --url {shlex.quote(details.url)}"
    return f"{first} \\\n  --agent {details.agent_id}"
