"""Build the shell commands that send a test delivery to a source."""

from __future__ import annotations

import shlex

from restante.models.sources import Scheme, Source
from restante.sources.providers import PROVIDERS

_HMAC = 'openssl dgst -sha256 -hmac "$SECRET"'
_HEX, _BASE64 = "-r | cut -d' ' -f1", "-binary | openssl base64"


def build_test_request(source: Source, url: str) -> str | None:
    """Return commands that read the secret from `$SECRET`, or None if the provider sends a test."""
    scheme, provider = source.scheme, PROVIDERS[source.scheme]
    if scheme in (Scheme.GITHUB, Scheme.SLACK):
        return None
    if provider.token_header:
        signing, headers = [], ["Authorization: Bearer $SECRET"]
    elif scheme is Scheme.STRIPE:
        signing, headers = _sign("$NOW.$BODY", _HEX), ["Stripe-Signature: t=$NOW,v1=$SIGNATURE"]
    elif scheme is Scheme.STANDARD_WEBHOOKS:
        signing = _sign("$NOW.$NOW.$BODY", _BASE64)
        headers = [
            "webhook-id: $NOW",
            "webhook-timestamp: $NOW",
            "webhook-signature: v1,$SIGNATURE",
        ]
    else:
        signing = _sign("$BODY", _HEX)
        headers = [f"{source.signature_header or provider.hmac_header}: $SIGNATURE"]
    options = [f'-H "{header}"' for header in ("Content-Type: application/json", *headers)]
    request = " \\\n  ".join([f'curl -sS {shlex.quote(url)} -d "$BODY"', *options])
    body = """BODY='{"type": "test", "sent_at": '$NOW'}'"""
    return "\n".join(["NOW=$(date +%s)", body, *signing, request])


def _sign(text: str, encoding: str) -> list[str]:
    return [f'SIGNATURE=$(printf %s "{text}" |', f"  {_HMAC} {encoding})"]
