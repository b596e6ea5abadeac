"""Load and validate the settings from environment variables.

Each variable is `RESTANTE_` followed by a field name of `Settings` in upper case. An unsafe or
contradictory setting prevents startup, with one sentence that names the setting and the remedy.
"""

from __future__ import annotations

import ipaddress
import logging
import os
import re
from collections.abc import Callable, Iterator
from datetime import timedelta
from functools import cache, partial
from pathlib import Path
from typing import Any, Literal, get_args, get_origin
from urllib.parse import urlsplit

from pydantic import (
    Field,
    PrivateAttr,
    SecretStr,
    ValidationError,
    ValidationInfo,
    field_validator,
    model_validator,
)
from pydantic_settings import (
    BaseSettings,
    InitSettingsSource,
    PydanticBaseSettingsSource,
    SettingsConfigDict,
)

from restante.accounts.origins import parse_origins
from restante.accounts.tenants import MAX_PENDING
from restante.context import SessionTimeouts
from restante.egress import policy
from restante.egress.connection import create_tls_context, parse_proxy
from restante.hosts import is_loopback
from restante.members import oidc_settings
from restante.operations.instance_dir import describe_unusable_folder
from restante.storage.url import check_database_url, parse_database_url
from restante_server.environment import PREFIX, SettingsError, list_unknown_variables, read_settings
from restante_server.error_reports import hide_locals

__all__ = ["PREFIX", "SettingsError"]  # Callers import these together with the settings.

MIN_SECRET_LENGTH = 32
DATABASE_FILE = "restante.db"
PUBLIC_URL_FILE = "public-url.txt"
MIN_RATE_PER_SECOND = 0.001
MAX_SESSION_SECONDS = 30 * 86_400
MAX_SHOWN_CHARACTERS = 40
GENERATE_SECRET_COMMAND = "python3 -c 'import secrets; print(secrets.token_urlsafe(48))'"
DEFAULT_PUBLIC_URL = "http://127.0.0.1:8000"


_SWITCH_WORDS = dict.fromkeys(("true", "yes", "1"), "on") | dict.fromkeys(
    ("false", "no", "0"), "off"
)
_HOST = re.compile(r"([\w-]{1,63}\.){0,20}[\w-]{1,63}\.?|[0-9a-f:.]*:[0-9a-f:.]*")
_BOUND_WORDS = {"gt": "greater than", "ge": "at least", "lt": "less than", "le": "at most"}

_PARSERS: dict[str, Callable[[str], object]] = {
    "oidc_groups": oidc_settings.parse_groups,
    "oidc_email_claim": oidc_settings.parse_email_claims,
    "oidc_required_claims": oidc_settings.parse_required_claims,
    "mcp_allowed_origins": parse_origins,
    "egress_allow": policy.parse_allowlist,
    "egress_own": partial(policy.parse_own_hosts, ""),
    "egress_ports": policy.parse_ports,
    "egress_proxy": parse_proxy,
}
"""Parsers for settings that are stored as text. They run at startup to report errors early."""


class Settings(BaseSettings):
    """The server's settings. Durations are in seconds and sizes in bytes, unless named otherwise."""

    model_config = SettingsConfigDict(
        frozen=True, extra="ignore", validate_default=False, hide_input_in_errors=True
    )
    _is_trial: bool = PrivateAttr(default=False)

    instance: Path = Field(default_factory=lambda: Path.cwd() / "instance")
    database_url: str = Field(default="", repr=False)
    database_slots: int = Field(default=10, ge=1, le=1000)
    database_job_slots: int = Field(default=8, ge=1, le=1000)
    secret_key: SecretStr = SecretStr("")
    secret_key_previous: SecretStr = SecretStr("")
    public_url: str = DEFAULT_PUBLIC_URL
    trusted_proxies: int = Field(default=0, ge=0, le=16)
    forwarded_header: Literal["x-forwarded", "forwarded"] = "x-forwarded"
    maintenance: Literal["on", "off"] = "on"
    log_format: Literal["text", "json"] = "text"
    log_requests: Literal["on", "off"] = "off"

    lease_seconds: int = Field(default=60, ge=1, le=43_200)
    max_attempts: int = Field(default=5, ge=1, le=100)
    max_releases: int = Field(default=100, ge=1, le=30_000)
    max_pending: int = Field(default=100_000, ge=1, le=MAX_PENDING)
    max_delay_days: float = Field(default=366.0, gt=0, le=36_500, allow_inf_nan=False)
    max_in_flight: int = Field(default=1_000, ge=1, le=1_000_000)
    retention_days: float = Field(default=30.0, gt=0, le=36_500, allow_inf_nan=False)
    archive_days: float = Field(default=365.0, gt=0, le=36_500, allow_inf_nan=False)
    retention_unsettled: Literal["expire", "keep"] = "expire"
    heartbeat_seconds: float = Field(default=30.0, ge=0.1, le=300, allow_inf_nan=False)
    payload_limit_bytes: int = Field(default=256 * 1024, ge=1024, le=8 * 1024 * 1024)
    body_limit_bytes: int = Field(default=8 * 1024 * 1024, ge=64 * 1024, le=64 * 1024 * 1024)
    key_rotation_days: float = Field(default=30.0, ge=1, le=36_500, allow_inf_nan=False)
    rate_limit_per_second: float = Field(
        default=0.0, ge=0, le=1_000_000_000, allow_inf_nan=False
    )  # Per principal. 0 means no limit.
    max_streams: int = Field(default=10_000, ge=1, le=1_000_000)

    session_idle_seconds: int = Field(default=1_800, ge=120, le=MAX_SESSION_SECONDS)
    session_lifetime_seconds: int = Field(default=43_200, ge=120, le=MAX_SESSION_SECONDS)
    reauthentication_seconds: int = Field(default=600, ge=60, le=MAX_SESSION_SECONDS)

    oidc_issuer: str = ""
    oidc_client_id: str = ""
    oidc_client_secret: SecretStr = SecretStr("")
    oidc_scope: str = oidc_settings.DEFAULT_SCOPE
    oidc_groups_claim: str = Field(default="", max_length=190)
    oidc_groups: str = ""
    oidc_trust_email: Literal["on", "off"] = "off"
    oidc_trust_sign_in: Literal["on", "off"] = "off"
    oidc_email_claim: str = "email"
    oidc_required_claims: str = ""
    mcp_allowed_origins: str = ""
    egress_allow: str = ""
    egress_own: str = ""
    egress_ports: str = "443,8443"
    egress_ca_file: Path | None = None
    egress_proxy: SecretStr = SecretStr("")

    @property
    def embedded(self) -> bool:
        """Whether the database is SQLite, which a single process serves."""
        return _is_sqlite(self.database_url)

    @property
    def database_file(self) -> Path:
        """The absolute path of the SQLite file."""
        return Path(parse_database_url(self.database_url).url.database or "").absolute()

    @property
    def redacted_database_url(self) -> str:
        """The database URL without its password, for messages and logs."""
        if self.embedded:
            return f"sqlite:///{self.database_file}"
        return parse_database_url(self.database_url).display_url

    @property
    def uses_default_database(self) -> bool:
        """Whether the database is the default SQLite file in the instance folder."""
        return self.embedded and self.database_file == self.instance / DATABASE_FILE

    @property
    def has_public_url(self) -> bool:
        """Whether the public URL was chosen, with its variable or with `restante init`."""
        return "public_url" in self.model_fields_set

    @property
    def secret_keys(self) -> tuple[str, ...]:
        """The current key, and then the previous key, which only decrypts. Empty without a key."""
        keys = (self.secret_key.get_secret_value(), self.secret_key_previous.get_secret_value())
        return tuple(key for key in keys if key and self.secret_key)

    @property
    def is_trial(self) -> bool:
        """Whether the database is a trial restore. The database says so, and no variable does."""
        return self._is_trial

    def for_trial(self) -> Settings:
        """Return a copy of these settings for a database that is a trial restore."""
        settings = self.model_copy()
        settings._is_trial = True  # noqa: SLF001 - It is an instance of this class.
        return settings

    @property
    def egress_policy(self) -> policy.Policy:
        """The policy that limits where outbound requests may go."""
        return policy.Policy(
            ports=policy.parse_ports(self.egress_ports),
            allowlist=policy.parse_allowlist(self.egress_allow),
            own=policy.parse_own_hosts(self.public_url, self.egress_own),
            issuer=policy.parse_issuer(self.oidc_issuer),
        )

    @property
    def mcp_origins(self) -> list[str]:
        """The origins of the web pages that may call /mcp and log in to it."""
        return parse_origins(self.mcp_allowed_origins)

    @property
    def forward_proxy(self) -> tuple[str, int, bytes | None] | None:
        """The host, port and credentials of the outbound proxy, or None to connect directly."""
        return parse_proxy(self.egress_proxy.get_secret_value())

    @property
    def timeouts(self) -> SessionTimeouts:
        """How long console sessions and their sudo mode last."""
        return SessionTimeouts(
            idle=timedelta(seconds=self.session_idle_seconds),
            lifetime=timedelta(seconds=self.session_lifetime_seconds),
            sudo=timedelta(seconds=self.reauthentication_seconds),
        )

    @property
    def passkey_obstacle(self) -> Literal["identity_provider", "ip_address"] | None:
        """The reason why passkeys are unavailable, or None if they are available.

        A passkey would bypass an identity provider's policies, and WebAuthn needs a host name.
        """
        if self.oidc_issuer:
            return "identity_provider"
        try:
            ipaddress.ip_address(urlsplit(self.public_url).hostname or "")
        except ValueError:
            return None
        return "ip_address"

    @property
    def localhost_url(self) -> str | None:
        """The public URL with the host name `localhost`, or None if it is not a loopback URL."""
        url = urlsplit(self.public_url)
        port = "" if url.port is None else f":{url.port}"
        return f"{url.scheme}://localhost{port}" if is_loopback(url.hostname or "") else None

    @property
    def oidc(self) -> oidc_settings.OidcConfig | None:
        """The OpenID Connect configuration for member sign-in, or None if there is none."""
        return oidc_settings.build_oidc_config(
            issuer=self.oidc_issuer,
            client_id=self.oidc_client_id,
            client_secret=self.oidc_client_secret.get_secret_value(),
            public_url=self.public_url,
            scope=self.oidc_scope,
            groups_claim=self.oidc_groups_claim,
            groups=self.oidc_groups,
            trust_email=self.oidc_trust_email == "on",
            trust_sign_in=self.oidc_trust_sign_in == "on",
            email_claim=self.oidc_email_claim,
            required_claims=self.oidc_required_claims,
        )

    @classmethod
    def settings_customise_sources(
        cls,
        settings_cls: type[BaseSettings],
        init_settings: PydanticBaseSettingsSource,
        *_: PydanticBaseSettingsSource,
        **__: PydanticBaseSettingsSource,
    ) -> tuple[PydanticBaseSettingsSource, ...]:
        """Read keyword arguments first, and then the environment through `read_settings`."""
        values = read_settings(os.environ, cls.model_fields)
        return init_settings, InitSettingsSource(settings_cls, values)

    @field_validator("*", mode="before")
    @classmethod
    def _normalize_choice(cls, value: object, info: ValidationInfo) -> object:
        """Accept a choice in any case, and the usual words for on and off."""
        choices = _get_choices(str(info.field_name))
        if not choices or not isinstance(value, str):
            return value
        word = value.lower()
        return _SWITCH_WORDS.get(word, word) if "on" in choices else word

    @field_validator("instance")
    @classmethod
    def _validate_instance(cls, folder: Path) -> Path:
        try:
            folder = folder.expanduser().absolute()
            is_usable = folder.is_dir() or not folder.exists()
        except RuntimeError:
            raise ValueError("starts with a home folder that does not exist") from None
        except OSError as error:
            raise ValueError(f"cannot be used: {error.strerror}") from None
        if not is_usable or not str(folder).isprintable():
            raise ValueError(f"is {str(folder)!r}, but must be the path of a folder")
        return folder

    @field_validator("rate_limit_per_second")
    @classmethod
    def _validate_rate_limit(cls, rate: float) -> float:
        if 0 < rate < MIN_RATE_PER_SECOND:
            raise ValueError(f"is {rate}, but must be 0 or at least {MIN_RATE_PER_SECOND}")
        return rate

    @field_validator("database_url")
    @classmethod
    def _validate_database_url(cls, text: str) -> str:
        return check_database_url(text) if text else text

    @field_validator("public_url")
    @classmethod
    def _validate_public_url(cls, text: str) -> str:
        return check_origin(text)

    @field_validator("secret_key", "secret_key_previous")
    @classmethod
    def _validate_secret(cls, secret: SecretStr) -> SecretStr:
        text = secret.get_secret_value()
        if text and (len(text) < MIN_SECRET_LENGTH or len(set(text)) < 8):
            raise ValueError(
                f"is too easy to guess. Use at least {MIN_SECRET_LENGTH} random characters. "
                f"Generate a key with `{GENERATE_SECRET_COMMAND}`"
            )
        return secret

    @field_validator("oidc_issuer")
    @classmethod
    def _validate_issuer(cls, text: str) -> str:
        return oidc_settings.check_issuer(text) if text else text

    @field_validator("oidc_scope")
    @classmethod
    def _validate_oidc_scope(cls, text: str) -> str:
        return oidc_settings.parse_scope(text)

    @field_validator(*_PARSERS)
    @classmethod
    def _validate_parsable(cls, value: str | SecretStr, info: ValidationInfo) -> str | SecretStr:
        text = value if isinstance(value, str) else value.get_secret_value()
        _PARSERS[str(info.field_name)](text)
        return value

    @field_validator("egress_ca_file")
    @classmethod
    def _validate_ca_file(cls, file: Path | None) -> Path | None:
        file = file and Path(os.path.expanduser(file))  # noqa: PTH111 - Path.expanduser can raise.
        if file is not None and not os.path.isfile(file):  # noqa: PTH113 - Path.is_file can raise.
            raise ValueError(
                f"is {_quote(str(file), 200)}, which is not a file. Set it to the path of a PEM "
                "file of CA certificates"
            )
        try:
            create_tls_context(file)
        except OSError as error:
            raise ValueError(
                f"is {file}, which contains no readable PEM certificate: {error}"
            ) from None
        return file

    @model_validator(mode="after")
    def _load_saved_public_url(self) -> Settings:
        file = self.instance / PUBLIC_URL_FILE
        if not self.has_public_url and os.path.lexists(file):
            try:
                url = check_origin(file.read_text("utf-8-sig", "replace").strip())
            except OSError as error:
                raise ValueError(describe_unusable_folder(self.instance, error)) from None
            except ValueError as error:
                raise ValueError(f"The text in {file} {error}") from None
            object.__setattr__(self, "public_url", url)
            self.model_fields_set.add("public_url")
        return self

    @model_validator(mode="after")
    def _apply_defaults_and_validate(self) -> Settings:
        if not self.database_url:
            object.__setattr__(self, "database_url", f"sqlite:///{self.instance / DATABASE_FILE}")
            if not self.uses_default_database:
                raise ValueError(
                    "RESTANTE_INSTANCE has a character that a database URL cannot contain, such as "
                    "? or %, so choose another folder."
                )
        if self.payload_limit_bytes > self.body_limit_bytes:
            raise ValueError(
                f"RESTANTE_PAYLOAD_LIMIT_BYTES ({self.payload_limit_bytes}) must not be larger "
                f"than RESTANTE_BODY_LIMIT_BYTES ({self.body_limit_bytes})."
            )
        _ = self.oidc  # Raises if the OIDC settings are incomplete.
        if self.embedded and self.maintenance == "off":
            raise ValueError(
                "RESTANTE_MAINTENANCE=off is not supported with SQLite, because only the server "
                "process can run maintenance. Unset the variable, or use MySQL or MariaDB."
            )
        return self


@cache  # Unlike a cached property, this stays right after `model_copy` has changed the URL.
def _is_sqlite(database_url: str) -> bool:
    return parse_database_url(database_url).url.get_backend_name() == "sqlite"


@hide_locals
def load_settings(**overrides: Any) -> Settings:
    """Load the settings from the environment. Keyword arguments take precedence.

    This neither reads nor checks a key file. See `restante_server.secret_key`.

    Raises:
        SettingsError: A setting is invalid.
    """
    try:
        return Settings(**overrides)
    except ValidationError as error:
        raise SettingsError(*_format_errors(error)) from None


def check_origin(text: str) -> str:
    """Return `text` if it is a valid public URL, and raise ValueError otherwise.

    It must be a canonical origin: a scheme, a host and an optional port. Only loopback may use
    http.
    """
    remedy = "Use https://host or https://host:port, without a path. Only localhost can use http"
    try:
        url = urlsplit(text)
        host, port = url.hostname or "", url.port
    except ValueError:
        raise ValueError(f"is not a valid URL. {remedy}") from None
    if url.scheme not in ("https", "http") or not _HOST.fullmatch(host) or port == 0:
        raise ValueError(f"is not a valid URL. {remedy}")
    if url.scheme == "http" and not is_loopback(host):
        raise ValueError(
            f"uses http for a remote host, so tokens would be sent unencrypted. {remedy}. "
            "For a private network, see docs/how-to/customize-a-deployment.md#run-a-server-at-home"
        )
    name = f"[{host}]" if ":" in host else host
    canonical = f"{url.scheme}://{name}" + (f":{port}" if port is not None else "")
    plain = text.isascii() and not host.endswith(".")
    if text != canonical or not plain or (url.scheme, port) in (("https", 443), ("http", 80)):
        raise ValueError(
            "must be an origin in lowercase ASCII (xn-- for international names). It must not "
            f"have a trailing slash or dot, a query, a user name or the default port. {remedy}"
        )
    return text


def _format_errors(error: ValidationError) -> Iterator[str]:
    for field_error in error.errors(include_url=False):
        text = field_error["msg"].removeprefix("Value error, ")
        field = str(field_error["loc"][0]) if field_error["loc"] else ""
        if field_error["type"] != "value_error":
            # Only numbers and choices are shown, because they are never secrets.
            expected = _describe_expected(field)
            text = (
                f"is {_quote(str(field_error['input']))}, but must be {expected}"
                if expected
                else f"is invalid: {text[:1].lower()}{text[1:]}"
            )
        name = PREFIX + field.upper() if field else ""
        yield " ".join(f"{name} {text}".split()).removesuffix(".") + "."


def _describe_expected(field: str) -> str | None:
    """Describe the values of a number or a choice. Return None for other fields."""
    if choices := _get_choices(field):
        return " or ".join(choices)
    info = Settings.model_fields[field]
    if info.annotation not in (int, float):
        return None
    bounds = " and ".join(
        f"{words} {getattr(constraint, bound)}"
        for constraint in info.metadata
        for bound, words in _BOUND_WORDS.items()
        if hasattr(constraint, bound)
    )
    kind = "an integer" if info.annotation is int else "a number"
    unit = re.search(r"_(seconds|days|bytes)$", field)
    return f"{kind} that is {bounds}" + (f", in {unit[1]} and without a unit" if unit else "")


def _get_choices(field: str) -> tuple[str, ...]:
    annotation = Settings.model_fields[field].annotation
    return get_args(annotation) if get_origin(annotation) is Literal else ()


def _quote(text: str, limit: int = MAX_SHOWN_CHARACTERS) -> str:
    return repr(text if len(text) <= limit else f"{text[:limit]}…")


def warn_about_unknown_variables() -> None:
    """Log each `RESTANTE_*` variable that is not a setting, because it is probably misspelt."""
    for _, message in list_unknown_variables(os.environ, Settings.model_fields):
        logging.getLogger("restante.start").warning(message, extra={"tag": "unknown_setting"})
