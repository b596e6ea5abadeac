"""The `restante egress` command, which explains the policy for outbound requests."""

from __future__ import annotations

import dataclasses
import sys

import click

from restante.egress import explain
from restante.egress.policy import Purpose
from restante_server.cli.base import Group
from restante_server.cli.output import print_result
from restante_server.cli.public_url import load_public_url
from restante_server.config import load_settings
from restante_server.demo.ports import load_running_policy

DNS_TIMEOUT_SECONDS = 5.0
MAX_LISTED_ADDRESSES = 10


@click.group(cls=Group)
def egress() -> None:
    """Check the rules for outbound requests, such as webhooks."""


@egress.command("check", examples=["restante egress check https://hooks.example.com/restante"])
@click.argument("url")
@click.option(
    "--oidc",
    is_flag=True,
    help="Apply the rules for the identity provider instead of the rules for webhooks.",
)
@click.option(
    "--connect", is_flag=True, help="Also connect to the host and verify its TLS certificate."
)
def egress_check(url: str, *, oidc: bool, connect: bool) -> None:
    """Explain whether the server may send requests to URL.

    The command resolves the host name but sends no request. It exits with status 1 if the URL is
    blocked, or if --connect fails.
    """
    from restante_server.extensions import make_egress, system_resolver  # noqa: PLC0415 - It loads Flask and the metrics.

    settings = load_settings(public_url=load_public_url())
    policy = load_running_policy(settings)
    purpose = Purpose.OIDC if oidc else Purpose.CALLBACK
    explanation = explain.explain_url(
        url,
        policy,
        resolver=system_resolver(),
        purpose=purpose,
        seconds=DNS_TIMEOUT_SECONDS,
    )
    result, text = dataclasses.asdict(explanation), _format_explanation(explanation)
    succeeded = explanation.allowed
    if connect and explanation.allowed:
        finding = explain.explain_connection(url, make_egress(settings, policy), purpose=purpose)
        result["connection"] = dataclasses.asdict(finding)
        text += f"\n{_format_connection(finding)}"
        succeeded = finding.failure is None
    print_result(result, text)
    sys.exit(0 if succeeded else 1)


def _format_connection(finding: explain.ConnectionFinding) -> str:
    verdict = "Connected" if finding.failure is None else f"Failed ({finding.failure})"
    remedy = f"\n{_format_remedy(finding.remedy)}" if finding.remedy else ""
    return f"{verdict}: {finding.why.removesuffix('.')}.{remedy}"


def _format_remedy(remedy: str) -> str:
    return f"{remedy[0].upper()}{remedy[1:]}."


def _format_explanation(explanation: explain.UrlExplanation) -> str:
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
        lines.append(_format_remedy(explanation.remedy))
    return "\n".join(lines)
