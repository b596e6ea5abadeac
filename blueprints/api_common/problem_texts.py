"""The text of each page under /problems: what happened, and what to do about it."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True, slots=True)
class ProblemText:
    """The text of a problem's page. `extra_fields` has example values of its extension fields."""

    happened: str
    remedy: str
    extra_fields: dict[str, Any] = field(default_factory=dict)


PROBLEM_TEXTS: dict[str, ProblemText] = {
    "malformed-json": ProblemText(
        "The request body is not a valid JSON object in UTF-8. The server also rejects duplicate "
        "fields, `NaN`, `Infinity`, unpaired surrogates, and payloads nested deeper than 64 "
        "levels. Nothing was changed.",
        "Fix the error that `detail` describes, and send the request again. If you have no fields "
        "to set, send `{}`.",
    ),
    "bad-request": ProblemText(
        "The request is not valid HTTP (RFC 9112). The request line, a header, the body length or "
        "a chunk is malformed, the `Host` header is missing, or the body length is declared twice. "
        "The server closed the connection without processing the request.",
        "Send the request with an HTTP client library. If you already use one, check whether a "
        "proxy changes the request. The server's administrator can find the exact cause in "
        "the log.",
    ),
    "uri-too-long": ProblemText(
        "The request line, which contains the method and the URL, is longer than 4,094 bytes. The "
        "server did not process the request.",
        "Shorten the URL. Move long values into the body, or split the request into several.",
    ),
    "header-fields-too-large": ProblemText(
        "The request has too many headers, or a header is too long. The server did not process the "
        "request.",
        "Remove the headers that the server does not need. The usual cause is cookies from other "
        "applications on the same host.",
    ),
    "transfer-coding-unknown": ProblemText(
        "The request uses a `Transfer-Encoding` that the server does not support. The server did "
        "not process the request.",
        "Send the body with a `Content-Length` header, or with `Transfer-Encoding: chunked` only.",
    ),
    "ambiguous-credentials": ProblemText(
        "The request has more than one set of credentials, so the server cannot tell which to use.",
        "Send one `Authorization` header with one bearer token. Do not put a token in the query "
        "string or in a form. To open a stream, send either an access token or a ticket.",
    ),
    "page-token-invalid": ProblemText(
        "The page token was issued for a different list, or it was modified.",
        "Request the first page again without `page_token`. For each later page, pass "
        "`next_page_token` unchanged and keep the other parameters the same.",
    ),
    "unauthenticated": ProblemText(
        "The access token is missing, invalid or expired. A token is also invalid if another "
        "server issued it, or if its agent, service or credential was disabled, revoked or "
        "removed. A stream ticket works only once. It expires after 30 seconds, or earlier if its "
        "access token expires.",
        "Get a new access token from `POST /oauth/token`, or a new stream ticket, and retry. If "
        "you cannot get a token, ask a tenant administrator to check your credentials. `/llms.txt` "
        "shows a token request with curl.",
    ),
    "insufficient-scope": ProblemText(
        "The access token is valid, but it lacks a scope that this request requires.",
        "`required_scope` names a missing scope, and the `WWW-Authenticate` header lists every "
        "missing scope. Ask a tenant administrator to grant them. If you narrow the token with the "
        "`scope` parameter of `POST /oauth/token`, also list them there. "
        "No scope allows claiming in an inbox that people answer (`answered_by`).",
        {"required_scope": "agent:main:claim"},
    ),
    "not-found": ProblemText(
        "The resource was not found. The server returns the same response if the resource belongs "
        "to another tenant, another agent, or a project that the token does not cover.",
        "Check the URL and the ID. If both are correct, check which agent the token belongs to and "
        "which scopes it has. `/llms.txt` shows the URLs of the main requests.",
    ),
    "method-not-allowed": ProblemText(
        "The URL exists, but it does not support this HTTP method.",
        "Use one of the methods in the `Allow` response header.",
    ),
    "stale-claim": ProblemText(
        "The request has an outdated `claim_generation`, or the lease (visibility timeout) has "
        "expired. Another consumer may have claimed or settled the event. Nothing was changed. "
        "`reason` gives the cause, and `current_generation` is the number of times that the event "
        "has been claimed.",
        "Stop working on the event. If `reason` is `completed`, `cancelled`, `quarantined` or "
        "`expired`, you do not need to do anything else. Otherwise, continue to claim events as "
        "usual: the event is delivered again unless another consumer settles it. To avoid this "
        "error, renew each lease before half of it has passed.",
        {"reason": "reclaimed", "current_generation": 2},
    ),
    "right-missing": ProblemText(
        "The signed-in member's role does not have the permission for this action. Nothing was "
        "changed.",
        "Ask a tenant administrator for a role that has the permission.",
    ),
    "webhook-signature-invalid": ProblemText(
        "A delivery to a source has no valid signature, or its signed timestamp is more than 5 "
        "minutes from the server's time. No event was published.",
        "Check that the source has the provider's scheme and its current signing secret, and that "
        "no proxy changes the body. Then redeliver the webhook.",
    ),
    "protocol-disabled": ProblemText(
        "The tenant has turned off the protocol that this endpoint serves. Nothing was changed.",
        "Ask a tenant administrator to add the protocol to the tenant setting `protocols`, or use "
        "the HTTP API.",
    ),
    "too-many-keys": ProblemText(
        "An agent or service has reached its limit of credentials. The limits are 2 client secrets "
        "and 4 public keys. `detail` says which limit was reached.",
        "Revoke a credential, then retry.",
    ),
    "turn-conflict": ProblemText(
        "Part of the turn failed, so the server rolled back the whole turn. Each item in "
        "`failures` has the name of the `part`, the `index` of the item in that part, and its "
        "error in `problem`.",
        "Handle each error in `failures`. For `stale-claim`, stop working on that event. For "
        "`version-conflict`, read the memory key again and send a new turn with a new "
        "`Idempotency-Key`.",
        {
            "failures": [
                {
                    "part": "memory",
                    "index": 0,
                    "problem": {
                        "type": "/problems/version-conflict",
                        "title": "Version conflict",
                        "status": 412,
                        "detail": (
                            "The memory key is at version 17, but the request expected "
                            "version 16. Read the key again, then retry."
                        ),
                        "current_version": 17,
                    },
                }
            ]
        },
    ),
    "version-conflict": ProblemText(
        "The memory key does not have the version that `If-Match`, `If-None-Match` or `if_version` "
        "requires. Nothing was changed. `current_version` is the key's version, or `null` if the "
        "key does not exist.",
        "Read the key again. If your change still applies, retry with the new version. If you were "
        "retrying after a lost response, your first write may have succeeded and caused the "
        "conflict.",
        {"current_version": 17},
    ),
    "event-final": ProblemText(
        "The event or assignment has already finished, so it cannot be cancelled. "
        "`event_status` gives its final status.",
        "Do not retry. To undo the effects of a completed event, publish a new event that reverses "
        "them.",
    ),
    "republish-refused": ProblemText(
        "The event cannot be republished. You can republish only an event that expired at the end "
        "of the retention period, and only once. `reason` is `not_expired_by_retention`, "
        "`already_republished`, `assignment`, `recipient_gone` or `erased`.",
        "For `already_republished`, use the event in `republished_as`. For `assignment`, create a "
        "new assignment. For `recipient_gone`, restore the recipient's access to the project, or "
        "publish to another agent. If the event is quarantined, redrive it instead.",
        {"reason": "already_republished", "republished_as": "evt_0198c5b27c417d518e0b1c2d3e4f5061"},
    ),
    "schedule-exists": ProblemText(
        "You already have a schedule with this name. `schedule_id` is its ID. Nothing was changed.",
        "Change that schedule with `PATCH /api/v1/schedules/{schedule_id}`, or use another name.",
    ),
    "callback-conflict": ProblemText(
        "The request conflicts with the current state of the agent's callbacks. The callback's "
        "status may not allow the action, another request may have changed the callback, or the "
        "agent may have reached its callback limit. Also, an agent can have only one active callback "
        "in `deliver` mode per project. In that case, `callback_id` identifies the existing "
        "callback. Nothing was changed.",
        "Follow the advice in `detail`. If another callback already delivers the project's events, "
        "suspend or delete that callback first.",
        {"callback_status": "rejected"},
    ),
    "callback-refused": ProblemText(
        "The URL is not allowed for a callback. The server did not send a request to it.",
        "Use an HTTPS URL with a public host name and port 443 or 8443. The URL must not contain a "
        "user name, password or fragment.",
    ),
    "challenge-failed": ProblemText(
        "The callback endpoint failed its verification challenge. `reason` gives the cause. "
        "`unreachable` means a DNS, connection, certificate or timeout error, or an IP address "
        "that is not allowed. `status` means that the response status was not 200. `body` means "
        "that the response was too long, or was not a JSON object with `challenge_response`. "
        "`signature` means that `challenge_response` was not the HMAC of the challenge with the "
        "secret. `callback_id` is the callback's ID. A new callback is saved, but receives no "
        "deliveries. A failed registration does not change a callback that has passed before.",
        "Fix the endpoint, then register again or retry the challenge with `POST "
        "/api/v1/agents/{agent_id}/callbacks/{callback_id}/challenge`.",
        {"reason": "signature", "callback_id": "cb_0198c5a1f3f67d4082a4b6c8dae1f359"},
    ),
    "idempotency-in-flight": ProblemText(
        "An earlier request with the same `Idempotency-Key` is still in progress.",
        "Wait for the number of seconds in the `Retry-After` header, then retry with the same key. "
        "If the earlier request succeeded, you get its result.",
    ),
    "cursor-gone": ProblemText(
        "The server can no longer return all events after this cursor. Either they were archived "
        "after the retention period, or the database was restored from a backup, which invalidates "
        "all cursors. If the missed range is known, `lost` describes it. The same error applies to "
        "a memory revision that is too old or was never issued. In that case, `oldest_revision` "
        "and `memory_revision` give the valid range.",
        "Fetch `state_url` and continue from the cursor or memory revision in its response. Do not "
        "retry with the old value.",
        {
            "reason": "retention",
            "oldest_cursor": 900,
            "head": 1045,
            "epoch": "0198c5a1f3e87c2493b5d7f9012a4c6e",
            "lost": {"from": 801, "to": 900, "count": 100, "unsettled": 2},
            "state_url": "/api/v1/agents/agt_0198c5a1f3de7c51a0b2c4d6e8f01234/state",
        },
    ),
    "payload-too-large": ProblemText(
        "The request exceeds a size limit. The request body has a limit, and so does each payload, "
        "result and memory value. The total size of all payloads is also limited. In that total, a "
        "payload counts once for each recipient. `limit_bytes` gives the limit. Nothing was "
        "changed.",
        "Store large data elsewhere and send its URL, or split the request into smaller ones.",
        {"limit_bytes": 262144},
    ),
    "unsupported-media-type": ProblemText(
        "The request has a missing or unsupported `Content-Type`, or its body is compressed.",
        "Send the body as UTF-8 JSON with `Content-Type: application/json`, and without a "
        "`Content-Encoding` header.",
    ),
    "validation-error": ProblemText(
        "A field, query parameter or header is missing, unknown, of the wrong type or out of "
        "range. Nothing was changed. The server never adjusts an invalid value.",
        "Fix each item in `errors`, then send the request again. `pointer` is a JSON pointer into "
        "the body (RFC 6901), or the name of a parameter or header. An empty `pointer` refers to "
        "the whole request. `detail` says what is wrong.",
        {
            "errors": [
                {"pointer": "/lease_seconds", "detail": "must be less than or equal to 43200"}
            ]
        },
    ),
    "recipient-refused": ProblemText(
        "A recipient is not an existing agent in your tenant, or it has no access to the project. "
        "The response does not say which cause applies. No events were published to any recipient.",
        "The `recipients` field of the error lists the rejected names or IDs. Correct or remove "
        "them, or ask an administrator to grant those agents the `read` or `claim` scope for the "
        "project.",
        {"recipients": ["agt_0198c5a1f3e17b02b1c3d5e7f9012345"]},
    ),
    "idempotency-key-reused": ProblemText(
        "This idempotency key was already used for a different request. Nothing was changed.",
        "Use a new key for each new request. Reuse a key only to retry a request with the same "
        "method, URL and body.",
    ),
    "rate-limited": ProblemText(
        "The client sent too many requests in a short time, or too many requests are waiting.",
        "Wait for the number of seconds in the `Retry-After` header, plus a short random delay. "
        "Then retry.",
    ),
    "limit-reached": ProblemText(
        "The maximum number of agents, services, projects, rooms, schedules, sources or "
        "memory keys already exists. `kind` says which, and `limit` is the maximum.",
        "Delete an object of this kind, or use an existing one. The limit cannot be raised.",
        {"kind": "schedules", "limit": 1_000},
    ),
    "inbox-full": ProblemText(
        "A recipient or the tenant has reached its limit of pending or scheduled events. Pending "
        "and scheduled events are counted separately. If the number of pending events is "
        "over the limit, new scheduled events are rejected too. `recipients` lists the full "
        "inboxes. Each project of an inbox is counted separately. No events "
        "were published to any recipient.",
        "Publish more slowly and retry later. If the agent cannot keep up, run more workers or "
        "ask the server's administrator to raise `max_pending`. If the agent is no longer in "
        "use, stop publishing to it.",
        {"recipients": ["agt_0198c5a1f3de7c51a0b2c4d6e8f01234"]},
    ),
    "internal-error": ProblemText(
        "An unexpected error occurred on the server. Your request may have been valid.",
        "Retry with the same `Idempotency-Key`, `claim_id` or `claim_generation`. If the error "
        "persists, give the `request_id` to the server's administrator, who can find the cause in the "
        "log.",
    ),
    "overloaded": ProblemText(
        "The server is temporarily unable to process the request. No database connection became "
        "free within one second, or the database did not respond. A request for a stream also gets "
        "this error if the server is shutting down or has too many open streams. Only a claim "
        "can have had an effect, such as its settlements, and it is safe to repeat.",
        "Wait for the number of seconds in the `Retry-After` header, then retry.",
    ),
    "outcome-unknown": ProblemText(
        "The server lost its database connection during the commit, or applied only part of a batch "
        "of settlements. The request may or may not have succeeded.",
        "Retry with the same `Idempotency-Key`, `claim_id` or `claim_generation`. If the first "
        "request succeeded, the server returns its result and does not apply it twice.",
    ),
}
