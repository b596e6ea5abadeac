"""Describe the requests that the server sends to a callback, as OpenAPI webhooks."""

from __future__ import annotations

from typing import Any, Literal

from pydantic import BaseModel, Field

from blueprints.api_common import schemas
from blueprints.api_common.responses import ResponseModel, UtcTimestamp


class CallbackChallenge(ResponseModel):
    """A request to prove that the endpoint has the callback's secret."""

    type: Literal["callback_challenge"]
    callback_id: str
    challenge: str = Field(description="A random text.", pattern="^[A-Za-z0-9_-]+$")
    expires_at: UtcTimestamp


class CallbackChallengeResponse(ResponseModel):
    """The proof that the endpoint has the callback's secret."""

    challenge_response: str = Field(
        description="The HMAC-SHA256 of `challenge`, in lowercase hex. The key is the secret's "
        "text after `whsec_`, decoded from base64. A secret without that prefix is the key itself."
    )


class CallbackNotification(ResponseModel):
    """A notification that the inbox has events."""

    type: Literal["inbox_updated"]
    agent_id: str
    cursor_hint: int = Field(description="The inbox's latest sequence number.")


class CallbackTest(ResponseModel):
    """A test delivery, which carries no event."""

    type: Literal["callback_test"]
    callback_id: str
    agent_id: str
    timestamp: UtcTimestamp


WEBHOOK_MODELS = (CallbackChallenge, CallbackChallengeResponse, CallbackNotification, CallbackTest)

_HEADERS = {
    "webhook-id": ("The message's ID. For an event, it is the `event_id`.", schemas.EVENT_ID),
    "webhook-timestamp": ("When the request was signed, in Unix seconds.", "1767268800"),
    "webhook-signature": (
        "One Standard Webhooks signature for each valid secret, separated by spaces.",
        "v1,K5oZfzN95Z9UVu1EsfQmfVNQhnkZ2pj9o9NDN/H/pI4=",
    ),
    "Content-Digest": ("The SHA-256 hash of the body (RFC 9530).", "sha-256=:…:"),
    "Signature-Input": (
        "The components and parameters of `Signature` (RFC 9421).",
        'sig=("@method" "@authority" "@path" "content-digest" "content-type" "webhook-id");…',
    ),
    "Signature": ("An Ed25519 signature by a key in `/oauth/jwks.json` (RFC 9421).", "sig=:…:"),
    "Restante-Timeout": ("How long the endpoint may work, in seconds.", "60"),
    "traceparent": (
        "A W3C Trace Context header, if the request is traced.",
        "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
    ),
}
_FAILED = "The attempt fails. The event is retried, or quarantined after its last attempt."


def build_webhooks() -> dict[str, Any]:
    """Return the document's `webhooks`, which refer to the schemas of `WEBHOOK_MODELS`."""
    callback, agent = {"callback_id": schemas.CALLBACK_ID}, {"agent_id": schemas.AGENT_ID}
    challenge = {"challenge": "Zk81xQ0pLm27" * 3 + "Zk81xQ0", "expires_at": schemas.LATER}
    headers = [
        {
            "name": name,
            "in": "header",
            "required": name != "traceparent",
            "description": text,
            "schema": {"type": "string"},
            "example": example,
        }
        for name, (text, example) in _HEADERS.items()
    ]
    operations: dict[str, dict[str, Any]] = {
        "delivery": {
            "summary": "Receive an event",
            "description": "In `deliver` mode, the server claims each event and posts it to the "
            "callback. Verify one of the two signatures against the raw body. Delivery is at least "
            "once, so deduplicate by `webhook-id`.\n\n"
            "If the server cannot connect, the callback pauses and no attempt is used. A timeout "
            "or a lost connection uses an attempt, and the callback pauses if the endpoint then "
            "fails a challenge. A paused callback gets no event until it passes a challenge.",
            "requestBody": _describe_body(schemas.ClaimedEvent, schemas.CLAIMED_EVENT),
            "responses": _describe_delivery_responses(),
        },
        "notification": {
            "summary": "Receive a notification",
            "description": "In `notify` mode, the server tells the callback that events are "
            "available. The agent then claims or reads them. One notification can cover many events.",
            "requestBody": _describe_body(
                CallbackNotification, {"type": "inbox_updated", **agent, "cursor_hint": 1045}
            ),
            "responses": {
                "2XX": {"description": "The notification was received."},
                "410": {"description": "The callback is suspended."},
                "default": {"description": "The server sends a notification again later."},
            },
        },
        "challenge": {
            "summary": "Answer a challenge",
            "description": "The server sends a challenge at registration, every 72 hours and after "
            "failed deliveries. Respond within 5 seconds. Any valid secret passes.\n\n"
            "A challenge is not signed. **Reject a `challenge` that contains a dot**, because an "
            "attacker could use your response to forge a delivery.",
            "parameters": [],
            "requestBody": _describe_body(
                CallbackChallenge, {"type": "callback_challenge", **callback, **challenge}
            ),
            "responses": {
                "200": _describe_body(
                    CallbackChallengeResponse, {"challenge_response": "5c1f09e7" * 8}
                ),
                "default": {
                    "description": "The challenge fails, which pauses an approved callback."
                },
            },
        },
        "test": {
            "summary": "Receive a test delivery",
            "description": "A tenant admin has selected **Send test delivery** in the console.",
            "requestBody": _describe_body(
                CallbackTest,
                {"type": "callback_test", **callback, **agent, "timestamp": schemas.LATER},
            ),
            "responses": {
                "2XX": {"description": "The test passes."},
                "default": {"description": "The test fails, which does not affect the callback."},
            },
        },
    }
    for name, operation in operations.items():
        operation.update(operationId=f"receive_{name}", tags=["Callbacks"], security=[])
        operation.setdefault("parameters", headers)
        operation["requestBody"]["required"] = True
    return {name: {"post": operation} for name, operation in operations.items()}


def _describe_delivery_responses() -> dict[str, Any]:
    return {
        "2XX": _describe_outcomes(
            "The event is acknowledged. The endpoint must first pass a challenge if the body is an "
            "HTML page, or if a status other than 204 lacks a `Restante-Outcome` header although "
            "the endpoint has sent one before.",
            ack={"result": {"length": 5}},
        ),
        "202": {
            "description": "The event stays claimed. Within 60 seconds, settle it or renew its "
            "lease through the API, with the body's `claim_generation`."
        },
        "409": _describe_outcomes(
            f"{_FAILED} A `release` without an `error` uses no attempt.",
            release={"delay_seconds": 30},
        ),
        "410": {"description": "The callback is suspended, and the event stays in the inbox."},
        "413": {"description": _FAILED},
        "422": _describe_outcomes(
            f"{_FAILED} A `reject` quarantines it at once.",
            release={"error": {"code": "KeyError", "message": "The order has no address."}},
            reject={"reason": "The order does not exist."},
        ),
        "429": {
            "description": "No attempt is used. The callback slows down and follows `Retry-After`."
        },
        "503": _describe_outcomes(
            "No attempt is used, and the callback slows down. Send this status while a service "
            "that the handler needs is down.",
            outage={"outage": {"reason": "The database is down."}},
        ),
        "default": {
            "description": "The attempt fails, and the server sends a challenge. If that fails too, "
            "the callback pauses, and the event's first such failure uses no attempt."
        },
    }


def _describe_body(model: type[BaseModel], example: dict[str, Any]) -> dict[str, Any]:
    schema = {"$ref": f"#/components/schemas/{model.__name__}"}
    return {"description": model.__doc__, "content": _describe_json(schema, {"basic": example})}


def _describe_outcomes(description: str, **examples: Any) -> dict[str, Any]:
    header = {
        "description": "The handler's outcome. Without this header, the status decides.",
        "schema": {"type": "string", "enum": list(examples)},
    }
    return {
        "description": description,
        "headers": {"Restante-Outcome": header},
        "content": _describe_json({"type": "object", "additionalProperties": True}, examples),
    }


def _describe_json(schema: dict[str, Any], values: dict[str, Any]) -> dict[str, Any]:
    examples = {name: {"value": value} for name, value in values.items()}
    return {"application/json": {"schema": schema, "examples": examples}}
