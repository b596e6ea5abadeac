"""Tell an agent why its callback's URL was refused or its challenge failed, and what to do next.

A tenant must not learn about the server's network. The real status or network failure is therefore
given only for a destination that the operator has allowed by name.
"""

from __future__ import annotations

from restante.callbacks.challenge import CHALLENGE_TIMEOUT_SECONDS, ChallengeFailure
from restante.egress.errors import BlockReason, EgressRefused
from restante.egress.policy import Policy, check_url
from restante.egress.url import parse_url
from restante.models.callbacks import NetworkCause

# All network failures share one message, so that a tenant cannot scan the network with challenges.
FAILURE_MESSAGES = {
    ChallengeFailure.UNREACHABLE: "The server could not reach the callback endpoint. Check its DNS "
    "records, TLS certificate and firewall.",
    ChallengeFailure.STATUS: "The callback endpoint did not return HTTP 200 for the challenge. "
    "Check the URL's path and any headers that a gateway requires. The endpoint must handle "
    "callback_challenge requests without redirecting.",
    ChallengeFailure.BODY: "The callback endpoint returned an invalid challenge response. Return a "
    "JSON object of at most 4 KiB with a challenge_response string.",
    ChallengeFailure.SIGNATURE: "The callback endpoint returned the wrong challenge_response. "
    "Check that it has the callback's secret, and returns the HMAC-SHA256 of the challenge "
    "in lowercase hex.",
}
NETWORK_MESSAGES = {
    NetworkCause.BLOCKED: "The host resolves to an address that the server never calls. Use "
    "another host, or ask the server's administrator to run `restante egress check URL`.",
    NetworkCause.LOOKUP: "The host name did not resolve. Check its DNS records.",
    NetworkCause.CONNECT: "The server could not connect to the endpoint. Start the receiver, and "
    "check that it listens on the URL's port.",
    NetworkCause.TLS: "The TLS handshake failed. Check that the endpoint serves HTTPS with a valid "
    "certificate. For a private CA, ask the server's administrator to set RESTANTE_EGRESS_CA_FILE.",
    NetworkCause.TLS_EXPIRED: "The endpoint's TLS certificate has expired. Renew it.",
    NetworkCause.TIMEOUT: "The endpoint did not answer the challenge within "
    f"{CHALLENGE_TIMEOUT_SECONDS:.0f} seconds. Answer challenges before any slow work.",
    NetworkCause.PROTOCOL: "The endpoint sent no valid HTTP response. Check its log and the URL's "
    "scheme.",
}


def explain_status(status: int) -> str:
    """Return the message for a challenge that got an HTTP status other than 200."""
    match status:
        case 401 | 403:
            advice = "If a gateway requires a credential, send it in the callback's headers."
        case 404:
            advice = "Check the URL's path."
        case 405:
            advice = "Make the route accept POST requests."
        case 301 | 302 | 303 | 307 | 308:
            advice = "Use the final URL, because Restante does not follow redirects."
        case _ if status >= 500:
            advice = "Check the logs of the endpoint and its proxy."
        case _:
            advice = "Answer callback_challenge requests with 200 and a challenge_response."
    return f"The endpoint returned HTTP {status} for the challenge. {advice}"


def explain_refused_url(url: str, policy: Policy) -> str:
    """Return the message for a URL that `policy` refuses."""
    start = "This URL is not allowed for a callback"
    try:
        target = parse_url(url)
    except EgressRefused as error:
        if error.reason is BlockReason.USERINFO:
            return (
                f"{start}: {error.note}. "
                "Send an Authorization header in `headers`, or with --headers-file."
            )
        return f"{start}: {error.note}. Correct the URL."
    if policy.demo_port is not None and target.is_loopback:
        return (
            f"{start}: on this machine, the demo allows http://127.0.0.1:{policy.demo_port} only. "
            "Start the receiver on that port, and register it there."
        )
    return (
        f"{start}: {_describe_public_rule(url, policy)}. Use an HTTPS URL with a public host name. "
        "The server's operator can allow another host, and `restante egress check URL` shows how."
    )


def _describe_public_rule(url: str, policy: Policy) -> str:
    """Name the broken rule, without revealing the allowlist or the installation's networks."""
    try:
        check_url(url, Policy(ports=policy.ports))
    except EgressRefused as error:
        return error.note
    return "this server does not call that host"
