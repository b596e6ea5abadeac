"""The credential store: one encrypted file per login, shared by all processes of the agent."""

from __future__ import annotations

import base64
import json
import os
import secrets
import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from copy import copy
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from restante_agent._internal.files import (
    FileLock,
    make_private_directory,
    read_private,
    sync_directory,
    write_private,
)
from restante_agent._internal.handler_context import EVENT_ID_VARIABLE
from restante_agent._internal.owners import describe_owner
from restante_agent._internal.state_directory import (
    check_state_directory,
    state_directory,
    state_root,
)
from restante_agent._internal.urls import validate_base_url
from restante_agent.auth.encryption import (
    KEY_VARIABLE,
    EncryptionKeys,
    Keychain,
    KeySource,
    system_keychain,
)
from restante_agent.errors import ConfigurationError, LoginExpired

ANY_AGENT = "restante-agent"
"""The OAuth client ID for a login whose agent the member chooses."""
_FILE_NAME = "login.json"
_ENDED_FILE_NAME = "login-ended.json"
_FILE_VERSION = 1
_NONCE_BYTES = 12


@dataclass(frozen=True, slots=True)
class StoredTokens:
    """The tokens of a login. `expires_at` is the access token's expiry, in this machine's Unix time.

    `retry_key` is set while the server may have issued a successor that is not stored yet. The
    signing key belongs to the access token.
    """

    refresh_token: str = field(repr=False)
    client_id: str
    access_token: str = field(default="", repr=False)
    scope: str = ""
    life_seconds: float = 0.0
    expires_at: float = 0.0
    retry_key: str = field(default="", repr=False)
    signing_key_id: str = ""
    signing_key: str = field(default="", repr=False)


class SavedLogin:
    """The credential store for one agent at one server. It is empty until the agent logs in.

    A client without a secret gets one from `find_login`. Hold the lock (`try_lock`) while
    you change it. Methods raise `ConfigurationError` if its files are unusable or not private,
    and `LoginBusy` while the keychain that has its key is locked.

    Args:
        base_url: The server's origin, such as ``https://inbox.example``.
        agent_id: The agent's ID (``agt_...``).
        agent_name: The agent's name, if it is known.
        ca_file: The absolute path of a PEM file of CA certificates that clients of this login trust.
        base: The state directory. Default: the user's state directory.
        environ: The environment in which to look for RESTANTE_AGENT_KEY. Default: `os.environ`.
        keychain: A function that returns the keychain for the encryption key.

    """

    def __init__(
        self,
        base_url: str,
        agent_id: str,
        *,
        agent_name: str | None = None,
        ca_file: str | None = None,
        base: Path | None = None,
        environ: Mapping[str, str] | None = None,
        keychain: Callable[[], Keychain] = system_keychain,
    ) -> None:
        self.base_url, self.agent_id, self.agent_name = base_url, agent_id, agent_name
        self.ca_file, self._base = ca_file, base
        directory = state_directory(base_url, agent_id, base)
        self.path = directory / _FILE_NAME
        self._ended_path = directory / _ENDED_FILE_NAME
        self._lock = FileLock(directory / "login.lock")
        environ = os.environ if environ is None else environ
        account = f"{agent_id} at {base_url}"  # An input to key derivation: do not change it.
        self._keys = EncryptionKeys(account, account, directory / "login.key", environ, keychain)

    def __repr__(self) -> str:
        return f"SavedLogin({self.base_url!r}, {self.agent_id!r})"

    def describe(self) -> str:
        """Return the agent and the server, as in ``reviewer (agt_...) at https://inbox.example``."""
        agent = f"{self.agent_name} ({self.agent_id})" if self.agent_name else self.agent_id
        return f"{agent} at {self.base_url}"

    def describe_end(self) -> str:
        """Return the message for a login that has ended, with the command that replaces it."""
        command = ["restante-agent", "login", "--url", self.base_url, "--agent", self.agent_id]
        if self.ca_file:
            command += ["--ca-file", self.ca_file]
        if self._base:
            command += ["--state-dir", str(Path(self._base).absolute())]
        return (
            f"The login of {self.describe()} is no longer valid. It has expired or was revoked, or"
            f" the agent lost its access. Log in again with `{shlex.join(command)}`."
        )

    def try_lock(self) -> bool:
        """Take the lock without waiting, and return whether that succeeded."""
        with self._translate_os_errors():
            make_private_directory(self.path.parent)
            return self._lock.try_acquire()

    def is_locked_elsewhere(self) -> bool:
        """Return whether another process holds the lock."""
        with self._translate_os_errors():
            return self._lock.is_held_elsewhere()

    def unlock(self) -> None:
        """Release the lock."""
        self._lock.release()

    def read(self) -> StoredTokens | None:
        """Return the decrypted tokens, or None if the agent is not logged in."""
        if (document := self._read_document()) is None:
            return None
        source = KeySource(document["key"])
        nonce, ciphertext = (base64.b64decode(document[name]) for name in ("nonce", "sealed"))
        for _ in range(2):
            cipher = AESGCM(self._keys.get(source))
            try:
                plaintext = cipher.decrypt(nonce, ciphertext, self._associated_data(source))
                return StoredTokens(**json.loads(plaintext))
            except InvalidTag:
                self._keys.clear_cache()  # Another process may have logged in with a new key.
        key, remedy = self._keys.environ.get(KEY_VARIABLE, ""), "Log in again."
        if source is KeySource.ENVIRONMENT and key != key.strip():
            remedy = f"{KEY_VARIABLE} starts or ends with white space. Remove it, or log in again."
        raise ConfigurationError(
            f"{self.path} cannot be decrypted with its key ({source}). {remedy}"
        )

    def write(self, tokens: StoredTokens) -> None:
        """Replace the tokens durably, using the same encryption key."""
        if (document := self._read_document()) is None:
            self.begin(tokens)
        else:
            self.agent_name, self.ca_file = document.get("agent_name"), document.get("ca_file")
            self._encrypt_to_file(tokens, KeySource(document["key"]))

    def begin(self, tokens: StoredTokens, *, use_keychain: bool = True) -> str:
        """Store a new login with the most secure key available, and return the key's location."""
        previous = None
        with suppress(ConfigurationError):  # A new login replaces a damaged one.
            previous = self.place()
        old_keys = copy(self._keys)
        with self._translate_os_errors():
            make_private_directory(self.path.parent)
            source, location = self._keys.ensure_key(use_keychain=use_keychain)
            self._encrypt_to_file(tokens, source)
            self._ended_path.unlink(missing_ok=True)
            if previous is KeySource.KEYCHAIN or (previous and previous is not source):
                old_keys.delete(previous)
        return location

    def mark_ended(self) -> None:
        """Delete tokens that the server has rejected, and leave a note for `find_login`."""
        self.forget()
        with self._translate_os_errors():
            write_private(self._ended_path, json.dumps(self._get_public_fields()).encode() + b"\n")

    def forget(self) -> None:
        """Delete the tokens and their encryption key. This does not revoke them."""
        source = self.place()
        with self._translate_os_errors():
            self.path.unlink(missing_ok=True)
            self._ended_path.unlink(missing_ok=True)
            sync_directory(self.path.parent)
            if source is not None:
                self._keys.delete(source)

    def place(self) -> KeySource | None:
        """Return the source of the encryption key, or None if the agent is not logged in."""
        document = self._read_document()
        return None if document is None else KeySource(document["key"])

    def _encrypt_to_file(self, tokens: StoredTokens, source: KeySource) -> None:
        with self._translate_os_errors():
            cipher, nonce = AESGCM(self._keys.get(source)), secrets.token_bytes(_NONCE_BYTES)
            plaintext = json.dumps(asdict(tokens)).encode()
            ciphertext = cipher.encrypt(nonce, plaintext, self._associated_data(source))
            document = {
                "version": _FILE_VERSION,
                **self._get_public_fields(),
                "key": source.value,
                "keychain_entry": self._keys.entry,
                "nonce": base64.b64encode(nonce).decode(),
                "sealed": base64.b64encode(ciphertext).decode(),
            }
            write_private(self.path, json.dumps(document).encode() + b"\n")

    def _get_public_fields(self) -> dict[str, str | None]:
        return {
            "base_url": self.base_url,
            "agent_id": self.agent_id,
            "agent_name": self.agent_name,
            "ca_file": self.ca_file,
        }

    def _associated_data(self, source: KeySource) -> bytes:
        """Bind the ciphertext to this login, so that login files cannot be swapped."""
        return json.dumps([_FILE_VERSION, self.base_url, self.agent_id, source.value]).encode()

    def _read_document(self) -> dict[str, Any] | None:
        with self._translate_os_errors():
            document = _read_login_file(self.path)
        if document is not None and document["key"] == KeySource.KEYCHAIN:
            self._keys.entry = document.get("keychain_entry", self._keys.account)
        return document

    @contextmanager
    def _translate_os_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise ConfigurationError(
                f"The login cannot be stored in {self.path.parent} ({error.strerror})."
                f"{describe_owner(error.filename)} To use another directory, pass --state-dir or set"
                " RESTANTE_STATE_DIR."
            ) from error


def _read_login_file(path: Path) -> dict[str, Any] | None:
    if (content := read_private(path)) is None:
        return None
    try:
        document: dict[str, Any] = json.loads(content)
        if document["version"] != _FILE_VERSION:
            raise ConfigurationError(
                f"{path} was written by another version of restante-agent. Use that"
                " version, or delete the file and log in again."
            )
        KeySource(document["key"])
        base64.b64decode(document["sealed"])
        has_names = isinstance(document["base_url"], str) and isinstance(document["agent_id"], str)
        if not has_names or len(base64.b64decode(document["nonce"])) != _NONCE_BYTES:
            raise ValueError(path)
    except (ValueError, KeyError, TypeError, AttributeError):
        raise ConfigurationError(f"{path} is corrupt. Delete it and log in again.") from None
    return document


def _read_ended_file(path: Path) -> dict[str, Any] | None:
    # It is only a note.
    with suppress(ConfigurationError, OSError, ValueError, KeyError, TypeError):
        document: dict[str, Any] = json.loads(read_private(path) or b"")
        if isinstance(document["base_url"], str) and isinstance(document["agent_id"], str):
            return document
    return None


def list_logins(
    server: str | None, agent: str | None, *, base: Path | None = None, ended: bool = False
) -> list[SavedLogin]:
    """Return the saved logins for a validated base URL and an agent's name or ID. None is any.

    With `ended`, return the logins that the server has rejected instead. They have no tokens.
    """
    name, read = (_ENDED_FILE_NAME, _read_ended_file) if ended else (_FILE_NAME, _read_login_file)
    matches = []
    with check_state_directory(root := state_root(base)):
        paths = sorted(root.glob(f"*/{name}"))
    for path in paths:
        if (document := read(path)) is None:
            continue
        login = SavedLogin(
            document["base_url"],
            document["agent_id"],
            agent_name=document.get("agent_name"),
            ca_file=document.get("ca_file"),
            base=base,
        )
        if (
            login.path.parent == path.parent
            and server in (None, login.base_url)
            and agent in (None, login.agent_id, login.agent_name)
        ):
            matches.append(login)
    return matches


def choose_login(logins: Sequence[SavedLogin]) -> SavedLogin | None:
    """Return the only login, or None if there is none. Raise ConfigurationError for several."""
    if len(logins) > 1:
        raise ConfigurationError(
            f"There is more than one saved login ({_describe_all(logins)}). Choose one with --agent"
            " and --url, or with RESTANTE_CLIENT_ID and RESTANTE_URL."
        )
    return logins[0] if logins else None


def _describe_all(logins: Sequence[SavedLogin]) -> str:
    return ", ".join(login.describe() for login in logins)


def _check_access(root: Path) -> None:
    """Raise ConfigurationError if a folder of another user may hide a login."""
    with check_state_directory(root):
        for path in (root, *root.glob("agt_*")):
            if (
                os.path.lexists(path)
                and not os.access(path, os.R_OK)
                and (advice := describe_owner(path))
            ):
                raise ConfigurationError(f"The saved logins cannot be read.{advice}")


def find_login(url: str | None, client_id: str | None, *, base: Path | None = None) -> SavedLogin:
    """Return the login that ``restante-agent login`` stored for a server and an agent.

    Args:
        url: The server's base URL, or None for any server.
        client_id: The agent's name or ID (``agt_...``), or None for any agent.
        base: The state directory to search. Default: the user's state directory.

    Raises:
        ConfigurationError: No login matches, several match, or a login file is unusable.
        LoginExpired: The matching login has expired or was revoked.

    """
    server = validate_base_url(url) if url else None
    agent = None if client_id == ANY_AGENT else client_id
    if agent is not None and agent.startswith("svc_"):
        raise ConfigurationError(
            f"{agent} is a service, and only agents can log in. Set RESTANTE_CLIENT_SECRET."
        )
    if login := choose_login(list_logins(server, agent, base=base)):
        return login
    if ended := list_logins(server, agent, base=base, ended=True):
        raise LoginExpired("invalid_grant", " ".join(login.describe_end() for login in ended))
    _check_access(state_root(base))
    if EVENT_ID_VARIABLE in os.environ:
        raise ConfigurationError(
            "No credentials were found. A command of `restante-agent listen` gets the listener's"
            " secret or key only if you add --pass-credentials."
        )
    if others := list_logins(None, None, base=base):
        advice = f"The saved logins are: {_describe_all(others)}. To add one, run"
    else:
        advice = "Set RESTANTE_URL, RESTANTE_CLIENT_ID and RESTANTE_CLIENT_SECRET, or run"
    criteria = (f" for {agent}" if agent else "") + (f" at {server}" if server else "")
    raise ConfigurationError(
        f"No credentials were found{criteria}. {advice}"
        f" `restante-agent login --url {server or 'URL'}`. For"
        " the demo server, run `source instance/demo-agent.env` to receive events, or"
        " `source instance/demo-producer.env` to publish."
    )
