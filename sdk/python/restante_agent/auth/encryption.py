"""The keys that encrypt stored logins.

A key from RESTANTE_AGENT_KEY or from the system keychain protects a login against a copied disk or
backup. The fallback, a key file next to the login, helps only if the login file alone is copied.
"""

from __future__ import annotations

import base64
import hmac
import importlib
import secrets
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import Any

from restante_agent.errors import ConfigurationError
from restante_agent.files import read_private, write_private

KEY_VARIABLE = "RESTANTE_AGENT_KEY"
_KEYCHAIN_SERVICE = "restante-agent"
_KEY_BYTES = 32
_MIN_VARIABLE_LENGTH = 32


class KeySource(StrEnum):
    """Where an encryption key comes from."""

    ENVIRONMENT = "environment"
    KEYCHAIN = "keychain"
    FILE = "file"


class KeychainError(Exception):
    """The system keychain is missing, locked or broken."""


class Keychain:
    """A `keyring` backend, such as macOS Keychain, Credential Manager or Secret Service."""

    def __init__(self, backend: Any) -> None:
        self._backend = backend
        self.name = str(getattr(backend, "name", "") or type(backend).__name__)

    def get(self, account: str) -> str | None:
        secret = self._call("get_password", account)
        return secret if isinstance(secret, str) and secret else None

    def set(self, account: str, secret: str) -> None:
        """Store a secret and check that it can be read back."""
        self._call("set_password", account, secret)
        if self.get(account) != secret:
            raise KeychainError(f"{self.name} did not store the key")

    def delete(self, account: str) -> None:
        if self._call("get_password", account) is not None:
            self._call("delete_password", account)

    def _call(self, method: str, *arguments: str) -> Any:
        try:
            return getattr(self._backend, method)(_KEYCHAIN_SERVICE, *arguments)
        except Exception as error:  # The backend's message is left out: it may contain a secret.
            raise KeychainError(f"{self.name}: {type(error).__name__}") from error


def system_keychain() -> Keychain:
    """Return the system keychain, or raise KeychainError if there is no secure one."""
    try:
        keyring = importlib.import_module("keyring")
    except ImportError:
        raise KeychainError("the keyring package is not installed") from None
    try:
        default = keyring.get_keyring()
        # A chained backend would write to any of its members, including insecure ones.
        members = getattr(default, "backends", None)
        secure = list(filter(_is_secure, [default] if members is None else members))
    except Exception as error:
        raise KeychainError(f"keyring: {type(error).__name__}") from error
    if not secure:
        raise KeychainError("no secure keychain is available to this user")
    return Keychain(secure[0])


def _is_secure(backend: Any) -> bool:
    name = f"{type(backend).__module__}.{type(backend).__name__}".lower()
    if any(word in name for word in ("plaintext", "null", ".fail")):
        return False
    return float(backend.priority) >= 1  # keyring recommends backends from this priority on.


@dataclass
class EncryptionKeys:
    """The keys of one login. `account` is its name in the keychain, and `path` is its key file."""

    account: str
    path: Path
    environ: Mapping[str, str] = field(repr=False)
    keychain: Callable[[], Keychain]
    _cache: dict[KeySource, bytes] = field(default_factory=dict, repr=False)

    def __reduce__(self) -> tuple[object, ...]:
        environ = {name: value for name, value in self.environ.items() if name == KEY_VARIABLE}
        return EncryptionKeys, (self.account, self.path, environ, self.keychain)

    def ensure_key(self) -> tuple[KeySource, str]:
        """Return the most secure source and its description, creating a key there if it has none."""
        if self.environ.get(KEY_VARIABLE):
            self._cache[KeySource.ENVIRONMENT] = self._derive_from_environment()
            return KeySource.ENVIRONMENT, KEY_VARIABLE
        try:
            keychain = self.keychain()
            key = _decode_key(keychain.get(self.account))
            if key is None:
                key = secrets.token_bytes(_KEY_BYTES)
                keychain.set(self.account, base64.b64encode(key).decode())
        except KeychainError as error:
            if _decode_key(read_private(self.path)) is None:
                write_private(self.path, base64.b64encode(secrets.token_bytes(_KEY_BYTES)))
            return KeySource.FILE, f"{self.path} ({error})"
        self._cache[KeySource.KEYCHAIN] = key
        return KeySource.KEYCHAIN, keychain.name

    def get(self, source: KeySource) -> bytes:
        """Return the key from `source`, or raise ConfigurationError if it is unavailable."""
        key = self._cache.get(source)
        if key is None:
            key = self._cache[source] = self._load(source)
        return key

    def clear_cache(self) -> None:
        self._cache.clear()

    def delete(self, source: KeySource) -> None:
        self._cache.clear()
        if source is KeySource.FILE:
            self.path.unlink(missing_ok=True)
        elif source is KeySource.KEYCHAIN:
            with suppress(KeychainError):
                self.keychain().delete(self.account)

    def _load(self, source: KeySource) -> bytes:
        if source is KeySource.ENVIRONMENT:
            return self._derive_from_environment()
        in_file = source is KeySource.FILE
        try:
            encoded = read_private(self.path) if in_file else self.keychain().get(self.account)
        except KeychainError as error:
            raise ConfigurationError(
                f"The login's key cannot be read from the keychain ({error}). Unlock the"
                " keychain, or log in again."
            ) from error
        if (key := _decode_key(encoded)) is None:
            location = self.path if in_file else "the keychain"
            raise ConfigurationError(f"The login's key is missing from {location}. Log in again.")
        return key

    def _derive_from_environment(self) -> bytes:
        secret = self.environ.get(KEY_VARIABLE)
        if not secret:
            raise ConfigurationError(
                f"The login is encrypted with {KEY_VARIABLE}. Set this variable to the value"
                " that it had when you logged in, or log in again."
            )
        if len(secret) < _MIN_VARIABLE_LENGTH:
            raise ConfigurationError(
                f"{KEY_VARIABLE} has fewer than {_MIN_VARIABLE_LENGTH} characters. Generate a"
                " value with `openssl rand -hex 32`."
            )
        return hmac.digest(secret.encode(), f"login {self.account}".encode(), "sha256")


def _decode_key(encoded: str | bytes | None) -> bytes | None:
    try:
        key = base64.b64decode((encoded or "").strip(), validate=True)
    except ValueError:
        return None
    return key if len(key) == _KEY_BYTES else None
