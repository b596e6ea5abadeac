"""The `restante egress` command, which explains the policy for outbound requests."""

from __future__ import annotations

import dataclasses

import click

from restante.egress.explain import UrlExplanation, explain_url
from restante.egress.policy import Purpose
from restante_server.cli.base import format_examples, handle_errors, json_option, print_result
from restante_server.config import load_settings

DNS_TIMEOUT_SECONDS = 5.0
MAX_LISTED_ADDRESSES = 10


@click.group()
def egress() -> None:
    """Check the rules for outbound requests, such as webhooks."""


@egress.command(
    "check", epilog=format_examples("restante egress check https://hooks.example.com/restante")
)
@click.argument("url")
@click.option(
    "--oidc",
    is_flag=True,
    help="Apply the rules for the identity provider instead of the rules for webhooks.",
)
@json_option
@click.pass_context
@handle_errors
def egress_check(context: click.Context, url: str, *, oidc: bool, as_json: bool) -> None:
    """Explain whether the server may send requests to URL.

    The command resolves the host name but sends no request. It exits with status 1 if the URL is
    blocked.
    """
    from restante_server.extensions import system_resolver  # noqa: PLC0415 - It loads Flask and the metrics.

    explanation = explain_url(
        url,
        load_settings().egress_policy,
        resolver=system_resolver(),
        purpose=Purpose.OIDC if oidc else Purpose.CALLBACK,
        seconds=DNS_TIMEOUT_SECONDS,
    )
    print_result(dataclasses.asdict(explanation), _format_explanation(explanation), as_json=as_json)
    context.exit(0 if explanation.allowed else 1)


def _format_explanation(explanation: UrlExplanation) -> str:
    verdict = "Allowed" if explanation.allowed else f"Blocked ({explanation.reason})"
    lines = [f"{verdict}: {explanation.why}."]
    addresses = sorted(explanation.addresses, key=lambda entry: entry.refused is None)
    lines += [
        f"  {entry.address}: {'blocked, ' if entry.refused else ''}{entry.why}"
        for entry in addresses[:MAX_LISTED_ADDRESSES]
    ]
    if len(addresses) > MAX_LISTED_ADDRESSES:
        lines.append(f"  and {len(addresses) - MAX_LISTED_ADDRESSES} more")
    if explanation.remedy:
        lines.append(f"{explanation.remedy[0].upper()}{explanation.remedy[1:]}.")
    return "\n".join(lines)
