"""The keys that encrypt stored logins.

A key from RESTANTE_AGENT_KEY or from the system keychain protects a login against a copied disk or
backup. The fallback, a key file next to the login, helps only if the login file alone is copied.
"""

from __future__ import annotations

import base64
import hmac
import os
import secrets
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from threading import Timer
from typing import Any

from restante_agent._internal.files import read_private, write_private
from restante_agent._internal.logs import log
from restante_agent.errors import ConfigurationError, LoginBusy

_LONG_WAIT_SECONDS = 5.0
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
            with _announce_long_wait():
                return getattr(self._backend, method)(_KEYCHAIN_SERVICE, *arguments)
        except Exception as error:  # The backend's message is left out: it may contain a secret.
            raise KeychainError(f"{self.name}: {type(error).__name__}") from error


def system_keychain() -> Keychain:
    """Return the system keychain, or raise KeychainError if it is missing, insecure or locked."""
    try:
        with _announce_long_wait():
            backend = _find_secure_backend()
            is_locked = _is_locked(backend)
    except Exception as error:
        raise KeychainError(f"no keychain is available: {type(error).__name__}") from error
    if backend is None:
        raise KeychainError("no secure keychain is available to this user")
    if is_locked:
        raise KeychainError("the keychain is locked")
    return Keychain(backend)


@contextmanager
def _announce_long_wait() -> Iterator[None]:
    """Explain a call that blocks, as it does while macOS asks for the keychain's password."""
    message = "Waiting for the system's keychain. If it shows a dialog, answer that."
    timer = Timer(_LONG_WAIT_SECONDS, log.warning, [message])
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


def _find_secure_backend() -> Any:
    from keyring import core  # noqa: PLC0415 - It is slow to import, and only logins need it.
    from keyring.backends import SecretService, fail  # noqa: PLC0415 - as above

    default = core.get_keyring()
    if isinstance(default, fail.Keyring) and not (core.load_env() or core.load_config()):
        # keyring searches only once, but a service can start before the desktop session does.
        secret_service: Any = SecretService.Keyring
        return secret_service() if secret_service.viable else None
    # A chained backend would write to any of its members, including insecure ones.
    return next(filter(_is_secure, getattr(default, "backends", [default])), None)


def _is_locked(backend: Any) -> bool:
    """Ask a Secret Service directly, because keyring would open a dialog and wait without a limit."""
    if sys.platform == "linux" and type(backend).__module__ == "keyring.backends.SecretService":
        import secretstorage  # noqa: PLC0415 - It is installed only on Linux.

        path = getattr(backend, "preferred_collection", secretstorage.collection.DEFAULT_COLLECTION)
        with closing(secretstorage.dbus_init()) as connection:
            return secretstorage.Collection(connection, path).is_locked()
    return False


def _restore_session_bus() -> None:
    """Set the address of the user's D-Bus session, which cron and most MCP clients do not pass on."""
    if sys.platform == "linux" and not os.environ.get("DBUS_SESSION_BUS_ADDRESS"):
        bus = Path(os.environ.get("XDG_RUNTIME_DIR") or f"/run/user/{os.getuid()}", "bus")
        with suppress(OSError):
            if bus.stat().st_uid == os.getuid():
                os.environ["DBUS_SESSION_BUS_ADDRESS"] = f"unix:path={bus}"


def _is_secure(backend: Any) -> bool:
    name = f"{type(backend).__module__}.{type(backend).__name__}".lower()
    if any(word in name for word in ("plaintext", "null", ".fail")):
        return False
    return float(backend.priority) >= 1  # keyring recommends backends from this priority on.


@dataclass
class EncryptionKeys:
    """The keys of one login. `entry` is its name in the keychain, and `path` is its key file."""

    account: str
    entry: str
    path: Path
    environ: Mapping[str, str] = field(repr=False)
    keychain: Callable[[], Keychain]
    _cache: dict[KeySource, bytes] = field(default_factory=dict, repr=False)

    def __reduce__(self) -> tuple[object, ...]:
        environ = {name: value for name, value in self.environ.items() if name == KEY_VARIABLE}
        return EncryptionKeys, (self.account, self.entry, self.path, environ, self.keychain)

    def ensure_key(self, *, use_keychain: bool) -> tuple[KeySource, str]:
        """Return the most secure source and its description, creating a key there if it has none."""
        if self.environ.get(KEY_VARIABLE):
            self._cache[KeySource.ENVIRONMENT] = self._derive_from_environment()
            return KeySource.ENVIRONMENT, KEY_VARIABLE
        if not use_keychain:
            return KeySource.FILE, self._ensure_key_file()
        try:
            keychain = self.keychain()
            # Logging out must not delete the key of the same agent in another state directory.
            self.entry = f"{self.account} ({secrets.token_hex(4)})"
            key = secrets.token_bytes(_KEY_BYTES)
            keychain.set(self.entry, base64.b64encode(key).decode())
        except KeychainError as error:
            return KeySource.FILE, f"{self._ensure_key_file()} ({error})"
        self._cache[KeySource.KEYCHAIN] = key
        return KeySource.KEYCHAIN, f"the system's keychain ({keychain.name})"

    def get(self, source: KeySource) -> bytes:
        """Return the key from `source`. Raises ConfigurationError, or LoginBusy if it is locked."""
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
                self.keychain().delete(self.entry)

    def _ensure_key_file(self) -> str:
        if _decode_key(read_private(self.path)) is None:
            write_private(self.path, base64.b64encode(secrets.token_bytes(_KEY_BYTES)))
        return str(self.path)

    def _load(self, source: KeySource) -> bytes:
        if source is KeySource.ENVIRONMENT:
            return self._derive_from_environment()
        in_file = source is KeySource.FILE
        if not in_file:
            _restore_session_bus()
        try:
            encoded = read_private(self.path) if in_file else self.keychain().get(self.entry)
        except KeychainError as error:
            raise LoginBusy(
                f"The login's key cannot be read ({error}). Unlock the keychain in your desktop"
                " session, or run `restante-agent login --no-keychain` to use a private file.",
                may_have_happened=False,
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
