"""Which of the shell's variables a service records or a harness gets, and which are secrets."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase

from restante_agent.auth.encryption import KEY_VARIABLE
from restante_agent.errors import ConfigurationError
from restante_agent.protocol.network import (
    CA_VARIABLES,
    HEADERS_VARIABLE,
    NO_PROXY_VARIABLES,
    PROXY_VARIABLES,
    read_headers,
    remove_headers,
)

SESSION_VARIABLES = ("SHELL", "TMPDIR", "XDG_RUNTIME_DIR", "DBUS_SESSION_BUS_ADDRESS")
"""The service manager provides these, and their values can change at each login."""

_SETTINGS = "|".join(
    (
        "PATH|HOME|USER|LOGNAME|LANG|LC_ALL|LC_CTYPE|TZ|XDG_(CONFIG|DATA|STATE|CACHE)_HOME",
        "VIRTUAL_ENV|PYTHON(PATH|HOME|USERBASE|_KEYRING_BACKEND)|LD_LIBRARY_PATH|SSL_CERT_DIR",
        "RESTANTE_(URL|CLIENT_ID|PROJECT|STATE_DIR)",
        r"ANTHROPIC_\w*(BASE_URL|MODEL|PROJECT_ID|RESOURCE)|CLAUDE_CONFIG_DIR",
        r"CLAUDE_CODE_(USE|SKIP|DISABLE|MAX)_\w+|DISABLE_(AUTOUPDATER|TELEMETRY|ERROR_REPORTING)",
        "AWS_(PROFILE|REGION|DEFAULT_REGION)|CLOUD_ML_REGION|GOOGLE_APPLICATION_CREDENTIALS",
        "CODEX_HOME|CODEX_CA_CERTIFICATE|OPENAI_(BASE_URL|ORGANIZATION|PROJECT)",
        *CA_VARIABLES,
        *PROXY_VARIABLES,
        *NO_PROXY_VARIABLES,
    )
)
_HARNESS_SETTINGS = "|".join(
    (
        _SETTINGS,
        *SESSION_VARIABLES,
        r"(RESTANTE|CLAUDE|DISABLE|LC)_\w+|\w+_TIMEOUT(_MS)?|MAX_\w+_TOKENS|TERM|NODE_(OPTIONS|PATH)",
        r"(VOLTA|PNPM)_HOME|(ASDF|MISE)_\w*DIR|DYLD_LIBRARY_PATH",
        r"SYSTEM(ROOT|DRIVE)|WINDIR|COMSPEC|PATHEXT|TE?MP|USER(NAME|PROFILE)|HOME(DRIVE|PATH)",
        r"(LOCAL)?APPDATA|PROGRAM(DATA|FILES.*)",
    )
)
_HARNESS_PREFIXES = {
    "claude": ("ANTHROPIC_", "CLAUDE_CODE_OAUTH_"),
    "codex": ("OPENAI_", "CODEX_"),
}
_SECRET_NAME = re.compile(
    r"\w*(SECRET|PASSWORD|PASSWD|TOKEN|APIKEY|_KEY|ACCESS_KEY_ID|TOKEN_BEDROCK|_HEADERS"
    r"|WEBHOOK(_URL)?)",
    re.IGNORECASE,
)
_SECRET_TEXT = re.compile(
    r"""
    \b(rst[a-z]?_|sk-|gh[pousr]_|github_pat_|xox[abp]-)[\w-]{20}
    | ://[^\s/@:]*:(?!\$)[^\s/@]+@
    | hooks\.slack\.com/\w+/\w
    | \bBearer\ (?=[\w.-]*\d)[\w.-]{8}
    | (?i:secret|password|token|(api|agent|access|secret)[_-]?key)=["']?[\w+-]
    | --(api-key|password|token|(client-)?secret)\ ["']?\w
    """,
    re.VERBOSE,
)
_MIN_SECRET_LENGTH = 8  # A shorter value can be part of an argument by chance.


def is_secret(name: str, value: str) -> bool:
    """Return whether a variable looks like a secret by its name or its value."""
    has_user = (name in PROXY_VARIABLES or name.endswith("_URL")) and "@" in value
    return bool(value) and bool(
        has_user or _SECRET_NAME.fullmatch(name) or _SECRET_TEXT.search(value)
    )


def cut_at_secret(text: str) -> str:
    """Return the text before the first part that looks like a secret."""
    found = _SECRET_TEXT.search(text)
    return f"{text[: found.start()]}…" if found else text


def select_settings(shell: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that a listener or a harness reads, and that are safe to record."""
    return {
        name: value
        for name, value in sorted(shell.items())
        if value and re.fullmatch(_SETTINGS, name) and not is_secret(name, value)
    }


def select_harness_variables(
    harness: str, environ: Mapping[str, str], needed: Iterable[str]
) -> dict[str, str]:
    """Return the variables of the system and the harness, and those that match a `needed` glob.

    A token can have any name, so the other variables are left out.
    """
    patterns = [*needed, *(f"{prefix}*" for prefix in _HARNESS_PREFIXES[harness])]
    return {
        name: value
        for name, value in environ.items()
        if re.fullmatch(_HARNESS_SETTINGS, name) or any(fnmatchcase(name, p) for p in patterns)
    }


def list_secret_values(environ: Mapping[str, str]) -> list[str]:
    """Return the values to hide in a command's output."""
    return list(_select_secrets(environ).values())


def _select_secrets(environ: Mapping[str, str]) -> dict[str, str]:
    return {n: v for n, v in environ.items() if len(v) >= _MIN_SECRET_LENGTH and is_secret(n, v)}


def find_harness_secrets(harness: str, environ: Mapping[str, str]) -> set[str]:
    """Return the names of the secrets that a harness would use for its model provider."""
    prefixes: tuple[str, ...] = _HARNESS_PREFIXES[harness]
    if harness == "claude" and environ.get("CLAUDE_CODE_USE_BEDROCK"):
        prefixes += ("AWS_",)
    return {n for n, value in environ.items() if n.startswith(prefixes) and is_secret(n, value)}


def find_references(command: str) -> set[str]:
    """Return the names of the variables that a shell command expects to inherit."""
    assigned = {"PWD", "OLDPWD", "SHLVL", "_", *re.findall(r"(\w+)=(?!\"?\$\{?\1\b)", command)}
    return set(re.findall(r"\$\{?(\w+)", command)) - assigned


def refuse_secrets(arguments: Iterable[str], environ: Mapping[str, str]) -> None:
    """Raise ConfigurationError if an argument contains a secret. The error does not quote it."""
    secrets = _select_secrets(environ)
    for header, value in read_headers(environ).items():
        if len(value) >= _MIN_SECRET_LENGTH:
            secrets[f"{header} in {HEADERS_VARIABLE}"] = value
    option = "An argument"
    for argument in arguments:
        if named := re.match(r"(--[a-z-]+)(=|$)", argument):
            option = named[1]
        if option == "--proxy" and "@" in argument:
            raise ConfigurationError(
                "--proxy contains a password, which must not be saved in the service's file. Set"
                " HTTPS_PROXY in a private file, and pass that file to `listen --env-file`."
            )
        found = [f"the value of {name}" for name, value in secrets.items() if value in argument]
        if found or _SECRET_TEXT.search(argument):
            raise ConfigurationError(
                f"{option} contains {found[0] if found else 'text that looks like a secret'}, which"
                " must not be saved in the service's file. Set it as a variable in a private file"
                " for `listen --env-file`, or move the text to a script or to --prompt-file."
            )


def remove_secrets(environ: Mapping[str, str]) -> dict[str, str]:
    """Return an environment without credentials, for a command that handles untrusted input.

    A command that can still use a saved login keeps the headers that it needs to reach the server.
    """
    secrets = ("RESTANTE_CLIENT_SECRET", KEY_VARIABLE)
    if any(map(environ.get, secrets)):
        environ = remove_headers(environ)
    removed = (*secrets, "RESTANTE_CALLBACK_SECRET")
    return {name: value for name, value in environ.items() if name not in removed}
