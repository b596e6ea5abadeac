"""The `github-comment` command, which posts a result on a pull request or an issue.

Source: https://docs.github.com/en/rest/issues/comments
"""

from __future__ import annotations

import json
import logging
import os
import re
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from http import HTTPStatus
from itertools import count
from typing import Any

import click
import httpx2

from restante_agent.cli.command_handler import EX_UNAVAILABLE
from restante_agent.cli.output import print_text

log = logging.getLogger("restante_agent")

API_URL = "https://api.github.com"
PAGE_SIZE = 100
TIMEOUT_SECONDS = 30
REPOSITORY_NAME = re.compile(r"[\w-]+/(?!\.\.?$)[\w.-]+", re.ASCII)
_LOG_IN = "Run `gh auth login`, or set GH_TOKEN to a token that may write pull requests and issues."


class GitHubUnavailable(click.ClickException):
    """A failure that any other comment would meet too, so that `listen` waits it out."""

    exit_code = EX_UNAVAILABLE


@click.command("github-comment")
def github_comment() -> None:
    """Post a result as a comment on GitHub.

    Use it as `listen --on-result "restante-agent github-comment"`. It comments on the pull request
    or issue of an event from a GitHub webhook. A retry finds the comment, and posts no second one.

    The token is GH_TOKEN, GITHUB_TOKEN or the login of `gh`. For GitHub Enterprise, set
    GITHUB_API_URL.
    """
    event = _read_event()
    path, result = _find_comments_path(event), event["result"]
    text = result if isinstance(result, str) else json.dumps(result, ensure_ascii=False, indent=2)
    # The server ignores the webhook for a comment that starts like this, which prevents a loop.
    marker = f"<!-- restante:{event['event_id']} -->"
    with _connect(os.environ) as github:
        comment = _find_comment(github, path, marker) or _send(
            github, "POST", path, json={"body": f"{marker}\n\n{text}"}
        )
    print_text(f"Posted {comment['html_url']}", stderr=True)


def warn_without_token(environ: Mapping[str, str]) -> None:
    """Warn before the first review is paid for. A keychain may be unlocked later, so do not fail."""
    try:
        _connect(environ).close()
    except GitHubUnavailable as error:
        log.warning("github-comment cannot post yet. %s", error.message)


def _read_event() -> dict[str, Any]:
    with suppress(ValueError):
        match {} if sys.stdin.isatty() else json.load(sys.stdin.buffer):
            case {"event_id": str(), "result": _} as event:
                return dict(event)
    raise click.UsageError(
        "This command reads an event and its result from stdin. Use it as"
        ' `listen --on-result "restante-agent github-comment"`.'
    )


def is_from_github(event: Mapping[str, Any]) -> bool:
    """Return whether the server checked GitHub's signature. Any agent could send the payload."""
    match event:
        case {"producer": {"kind": "source", "signed": True}, "type": str(name)}:
            return name.startswith("github.")
    return False


def _find_comments_path(event: dict[str, Any]) -> str:
    match event.get("payload") if is_from_github(event) else None:
        case {"repository": {"full_name": str(name)}, "pull_request": {"number": int(number)}} | {
            "repository": {"full_name": str(name)},
            "issue": {"number": int(number)},
        } if REPOSITORY_NAME.fullmatch(name):
            return f"/repos/{name}/issues/{number:d}/comments"
    raise click.ClickException(
        "The event is not a GitHub webhook about a pull request or an issue. Skip such events with"
        " --only-if."
    )


def _connect(environ: Mapping[str, str]) -> httpx2.Client:
    """Return a client for the user's own GitHub. The event never says where the token goes."""
    url = httpx2.URL(environ.get("GITHUB_API_URL") or API_URL)
    if url.scheme != "https" and url.host not in ("127.0.0.1", "localhost"):
        raise GitHubUnavailable(f"GITHUB_API_URL must be an HTTPS URL, such as {API_URL}.")
    headers = {
        "Authorization": f"Bearer {_find_token(url.host.removeprefix('api.'), environ)}",
        "Accept": "application/vnd.github+json",
    }
    return httpx2.Client(
        base_url=url,
        headers=headers,
        timeout=TIMEOUT_SECONDS,
        follow_redirects=True,  # A renamed repository redirects. Another host gets no token.
        trust_env=url.scheme == "https",
    )


def _find_token(host: str, environ: Mapping[str, str]) -> str:
    token = environ.get("GH_TOKEN") or environ.get("GITHUB_TOKEN") or ""
    with suppress(OSError, subprocess.SubprocessError):
        argv = ["gh", "auth", "token", "--hostname", host]
        token = token or subprocess.check_output(  # noqa: S603 - fixed arguments
            argv, env=environ, text=True, timeout=TIMEOUT_SECONDS
        )
    if not re.fullmatch(r"[!-~]+", token := token.strip()):
        raise GitHubUnavailable(f"There is no valid token for GitHub. {_LOG_IN}")
    return token


def _find_comment(github: httpx2.Client, path: str, marker: str) -> Any:
    for page in count(1):
        comments = _send(github, "GET", path, params={"per_page": PAGE_SIZE, "page": page})
        for comment in comments:
            if (comment.get("body") or "").startswith(marker):
                return comment
        if len(comments) < PAGE_SIZE:
            break
    return None


def _send(github: httpx2.Client, method: str, path: str, **options: Any) -> Any:
    try:
        response = github.request(method, path, **options)
        answer = response.json()
    except (httpx2.HTTPError, ValueError) as error:
        raise GitHubUnavailable(f"GitHub's API did not answer ({type(error).__name__}).") from None
    if response.is_success:
        return answer
    status = response.status_code
    message = f"GitHub answered {status}: {answer.get('errors') or answer.get('message')}."
    if (
        response.is_server_error
        or status == HTTPStatus.TOO_MANY_REQUESTS
        or "rate limit" in message
    ):
        raise GitHubUnavailable(message)
    if status == HTTPStatus.UNAUTHORIZED:
        raise GitHubUnavailable(f"{message} {_LOG_IN}")
    may_lack_access = status in (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND)
    raise click.ClickException(f"{message} {_LOG_IN}" if may_lack_access else message)
