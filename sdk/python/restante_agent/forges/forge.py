"""The description of each forge, which the checkout, the trust rules and the comment share."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

from restante_agent.types.outcomes import Outage

TIMEOUT_SECONDS = 30
REPOSITORY_NAME = re.compile(r"\w[\w.-]*/(?!\.\.?$)[\w.-]+", re.ASCII)
_SAFE_URL = re.compile(r"(https://[\w.-]+|http://(127\.0\.0\.1|localhost))(:\d+)?(/[\w./~-]*)?")


@dataclass(frozen=True, slots=True)
class Forge:
    """A service that hosts pull requests. Only the user's variables say where its token goes.

    Attributes:
        remedy: How to get a token. The braces stand for its variable.
        git_url: Where Git fetches with its own login. By default, it uses the URL and the token.
        team_path: The API's list of a repository's team, if webhooks do not say who is on it.
        token_command: Prints the token for the host that is its last argument.

    """

    label: str
    url_variable: str
    token_variables: tuple[str, ...]
    remedy: str = "Set {} to a token with the scopes read:repository and write:issue."
    default_url: str = ""
    api_path: str = "/api/v1"
    git_url: str | None = None
    team_path: str | None = "assignees"
    token_command: tuple[str, ...] = ()

    @property
    def variables(self) -> tuple[str, ...]:
        return self.url_variable, *self.token_variables

    @property
    def login_hint(self) -> str:
        return self.remedy.format(self.token_variables[0])

    def find_url(self, environ: Mapping[str, str]) -> str:
        """Return the URL of the user's own forge, or raise Outage."""
        url = environ.get(self.url_variable) or self.default_url
        if not _SAFE_URL.fullmatch(url):
            example = self.default_url or "https://git.example.com"
            raise Outage(f"Set {self.url_variable} to an HTTPS URL, such as {example}.")
        return url.rstrip("/").removesuffix(self.api_path)

    def find_token(self, environ: Mapping[str, str]) -> str:
        """Return the user's token, or raise Outage."""
        token = next(filter(None, map(environ.get, self.token_variables)), "")
        if self.token_command and not token:
            host = str(urlsplit(self.find_url(environ)).hostname).removeprefix("api.")
            with suppress(OSError, subprocess.SubprocessError):
                token = subprocess.check_output(  # noqa: S603 - fixed arguments
                    [*self.token_command, host], env=environ, text=True, timeout=TIMEOUT_SECONDS
                )
        if not re.fullmatch(r"[!-~]+", token := token.strip()):
            raise Outage(f"There is no valid token for {self.label}. {self.login_hint}")
        return token

    def add_git_login(self, environ: Mapping[str, str]) -> Mapping[str, str]:
        """Return an environment in which Git sends the token to this forge only."""
        if self.git_url or not all(map(environ.get, self.variables)):
            return environ
        index = int(environ.get("GIT_CONFIG_COUNT") or 0)
        return {
            **environ,
            "GIT_CONFIG_COUNT": str(index + 1),
            f"GIT_CONFIG_KEY_{index}": f"http.{self.find_url(environ)}/.extraHeader",
            f"GIT_CONFIG_VALUE_{index}": f"Authorization: Bearer {self.find_token(environ)}",
        }


FORGES = {
    "github": Forge(
        "GitHub",
        "GITHUB_API_URL",
        ("GH_TOKEN", "GITHUB_TOKEN"),
        "Run `gh auth login`, or set {} to a token that may write pull requests and issues.",
        default_url="https://api.github.com",
        api_path="",
        git_url="https://github.com",
        team_path=None,
        token_command=("gh", "auth", "token", "--hostname"),
    ),
    "gitea": Forge("Gitea", "GITEA_URL", ("GITEA_TOKEN",)),
    "forgejo": Forge("Forgejo", "FORGEJO_URL", ("FORGEJO_TOKEN",)),
}
"""The forges by the prefix of their event types."""
FORGE_NAMES = "GitHub, Gitea or Forgejo"


def find_forge(event: Mapping[str, Any]) -> Forge | None:
    """Return the forge whose signature the server has checked. Any agent could send the payload."""
    match event:
        case {"producer": {"kind": "source", "signed": True}, "type": str(name)}:
            return FORGES.get(name.partition(".")[0])
    return None
