"""Requests to a forge. They raise Outage if every event would fail, and otherwise AttemptFailed.

Sources: https://docs.github.com/en/rest/issues/comments and https://docs.gitea.com/api
"""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus
from itertools import count
from typing import Any

import httpx2

from restante_agent._internal.logs import log
from restante_agent.forges.forge import (
    FORGE_NAMES,
    FORGES,
    REPOSITORY_NAME,
    TIMEOUT_SECONDS,
    Forge,
    find_forge,
)
from restante_agent.types.outcomes import AttemptFailed, Outage

PAGE_SIZE = 100


class ForgeApi:
    """A client for the user's own forge."""

    def __init__(self, forge: Forge, environ: Mapping[str, str]) -> None:
        self._forge, self._url = forge, forge.find_url(environ) + forge.api_path
        self._token = forge.find_token(environ)

    def find_comment(self, path: str, marker: str) -> Any:
        """Return the comment that starts with `marker`, or None."""
        previous = None
        for page in count(1):
            comments = self.send("GET", path, params={"per_page": PAGE_SIZE, "page": page})
            for comment in comments:
                if (comment.get("body") or "").startswith(marker):
                    return comment
            if len(comments) < PAGE_SIZE or comments == previous:  # Gitea ignores the page.
                break
            previous = comments
        return None

    def send(self, method: str, path: str, **options: Any) -> Any:
        """Send a request, and return its response's JSON."""
        label, hint = self._forge.label, self._forge.login_hint
        try:
            response = httpx2.request(
                method,
                self._url + path,
                headers={"Authorization": f"Bearer {self._token}", "Accept": "application/json"},
                timeout=TIMEOUT_SECONDS,
                follow_redirects=True,  # A renamed repository redirects. Another host gets no token.
                trust_env=self._url.startswith("https:"),
                **options,
            )
            answer = response.json()
        except (httpx2.HTTPError, ValueError) as error:
            raise Outage(f"{label}'s API did not answer ({type(error).__name__}).") from None
        if response.request.method != method:  # Status 301 turns a POST into a GET.
            raise AttemptFailed(
                "forge_error",
                f"{label} has moved the repository or its own URL. Check {self._forge.url_variable}.",
            )
        if response.is_success:
            return answer
        status = response.status_code
        message = f"{label} answered {status}: {answer.get('errors') or answer.get('message')}."
        message = message.replace(self._token, "[hidden]")
        is_limited = status == HTTPStatus.TOO_MANY_REQUESTS or "rate limit" in message
        if response.is_server_error or is_limited:
            raise Outage(message)
        if status == HTTPStatus.UNAUTHORIZED:
            raise Outage(f"{message} {hint}")
        may_lack_access = status in (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND)
        raise AttemptFailed("forge_error", f"{message} {hint}" if may_lack_access else message)


def post_comment(event: Mapping[str, Any], text: str, environ: Mapping[str, str]) -> str:
    """Comment once on an event's pull request or issue, and return the comment's URL."""
    match event.get("payload"):
        case {"repository": {"full_name": str(name)}, "pull_request": {"number": int(number)}} | {
            "repository": {"full_name": str(name)},
            "issue": {"number": int(number)},
        } if (forge := find_forge(event)) and REPOSITORY_NAME.fullmatch(name):
            api, path = ForgeApi(forge, environ), f"/repos/{name}/issues/{number:d}/comments"
            # The server ignores the webhook for a comment that starts like this.
            marker = f"<!-- restante:{event['event_id']} -->"
            body = {"body": f"{marker}\n\n{text}"}
            comment = api.find_comment(path, marker) or api.send("POST", path, json=body)
            return str(comment["html_url"])
    raise AttemptFailed(
        "forge_error",
        f"The event is not a {FORGE_NAMES} webhook about a pull request or an issue. Skip such"
        " events with --only-if.",
    )


def warn_without_token(environ: Mapping[str, str]) -> None:
    """Warn before the first review is paid for. A keychain may be unlocked later, so do not fail."""
    used = [forge for forge in FORGES.values() if any(map(environ.get, forge.variables))]
    for forge in used or [FORGES["github"]]:
        try:
            ForgeApi(forge, environ)
        except Outage as error:
            log.warning("github-comment cannot post yet. %s", error)
