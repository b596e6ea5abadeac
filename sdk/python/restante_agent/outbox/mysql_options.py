"""Translate the parameters of a MySQL URL into arguments for PyMySQL.

An application's URL is written for its own driver, so the relay accepts the TLS parameters of the
common ones. PyMySQL never sees them: it would read `ssl_disabled=false` as true, and skip the host
name check that `ssl_verify_identity=true` asks for unless there is a CA file.
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Mapping
from enum import IntEnum
from pathlib import Path
from typing import Any

from restante_agent.errors import ConfigurationError


class TlsMode(IntEnum):
    """The `--ssl-mode` values of the `mysql` client, from the least protection to the most."""

    DISABLED = 0
    PREFERRED = 1
    REQUIRED = 2
    VERIFY_CA = 3
    VERIFY_IDENTITY = 4


def _switch(on: TlsMode | None, off: TlsMode | None) -> dict[str, TlsMode | None]:
    return dict.fromkeys(("true", "1", "on", "yes"), on) | dict.fromkeys(
        ("false", "0", "off", "no"), off
    )


# The mode that each value asks for at least. Names and values are normalized.
_MODES: dict[str, Mapping[str, TlsMode | None]] = {
    "sslmode": {
        **{mode.name.lower().replace("_", ""): mode for mode in TlsMode},
        "disable": TlsMode.DISABLED,
        "prefer": TlsMode.PREFERRED,
        "require": TlsMode.REQUIRED,
        "trust": TlsMode.REQUIRED,
        "verifyfull": TlsMode.VERIFY_IDENTITY,
    },
    "ssl": {
        **_switch(TlsMode.VERIFY_IDENTITY, TlsMode.DISABLED),
        '{"rejectunauthorized":true}': TlsMode.VERIFY_IDENTITY,
        '{"minversion":"tlsv1.2","rejectunauthorized":true}': TlsMode.VERIFY_IDENTITY,
        '{"rejectunauthorized":false}': TlsMode.REQUIRED,
    },
    "tls": {
        **_switch(TlsMode.VERIFY_IDENTITY, TlsMode.DISABLED),
        "skipverify": TlsMode.REQUIRED,
        "preferred": TlsMode.PREFERRED,
    },
    "sslaccept": {"strict": TlsMode.VERIFY_IDENTITY, "acceptinvalidcerts": TlsMode.REQUIRED},
    "usessl": _switch(TlsMode.REQUIRED, TlsMode.DISABLED),
    "requiressl": _switch(TlsMode.REQUIRED, None),
    "verifyservercertificate": _switch(TlsMode.VERIFY_CA, None),
    "trustservercertificate": _switch(None, TlsMode.VERIFY_CA),
    "sslverifyservercert": _switch(TlsMode.VERIFY_IDENTITY, None),
    "ssldisabled": _switch(TlsMode.DISABLED, TlsMode.PREFERRED),
    "sslverifycert": _switch(TlsMode.VERIFY_CA, None),
    "sslverifyidentity": _switch(TlsMode.VERIFY_IDENTITY, None),
    "sslcheckhostname": _switch(TlsMode.VERIFY_IDENTITY, None),
}
# With a CA file, the host name is checked too, unless one of these parameters says otherwise.
_HOST_NAME_CHOICES = frozenset({"sslmode", "sslverifyidentity", "sslcheckhostname"})
_ALIASES = {
    **dict.fromkeys(("sslrootcert", "sslcapath", "serversslcert"), "sslca"),
    **dict.fromkeys(("socket", "socketpath"), "unixsocket"),
    **dict.fromkeys(("tlsversions", "enabledtlsprotocols"), "tlsversion"),
}
_TLS_VERSIONS = {"tlsv1.2": ssl.TLSVersion.TLSv1_2, "tlsv1.3": ssl.TLSVersion.TLSv1_3}
_TEXTS = {"unixsocket": "unix_socket", "user": "user", "password": "password"}
_TIMEOUTS = {f"{kind}timeout": f"{kind}_timeout" for kind in ("connect", "read", "write")}
_TLS_OPTIONS = ("sslca", "sslcert", "sslkey", "sslkeypassword", "tlsversion")
# The relay always reconnects, uses utf8mb4 and UTC, and sends one statement at a time.
_WITHOUT_EFFECT = (
    *("reconnect", "autoreconnect", "charset", "encoding", "characterencoding", "useunicode"),
    *("parsetime", "timezone", "servertimezone", "loc", "pool", "pipelining"),
    *("uselegacydatetimecode", "allowpublickeyretrieval"),
)
_KNOWN = frozenset({*_MODES, *_TEXTS, *_TIMEOUTS, *_TLS_OPTIONS, *_WITHOUT_EFFECT})
_MODE_HINT = "ssl-mode=DISABLED, PREFERRED, REQUIRED, VERIFY_CA or VERIFY_IDENTITY"


def build_connect_args(query: Mapping[str, str], password: str | None) -> dict[str, Any]:
    """Return PyMySQL's arguments for a URL's parameters and password.

    Raises:
        ConfigurationError: A parameter is unsupported, or a TLS file cannot be loaded.

    """
    given: dict[str, str] = {}
    for name, value in query.items():
        key = _ALIASES.get(_normalize(name), _normalize(name))
        if key not in _KNOWN:
            shown = "after the password" if "password" in given else name  # It may be part of it.
            raise ConfigurationError(
                f"The relay does not support the URL parameter {shown}. Remove it. For TLS, use "
                f"ssl-ca, ssl-cert, ssl-key and {_MODE_HINT}."
            )
        if given.setdefault(key, value) != value:
            raise ConfigurationError(f"The database URL sets {name} twice. Remove one of them.")
        if key in _TIMEOUTS and not re.fullmatch(r"[1-9][0-9]{0,5}", value):
            raise ConfigurationError(f"The URL parameter {name} must be a positive whole number.")
    arguments: dict[str, Any] = {_TEXTS[key]: given[key] for key in _TEXTS.keys() & given}
    arguments |= {_TIMEOUTS[key]: int(given[key]) for key in _TIMEOUTS.keys() & given}
    if "connectTimeout" in query:  # JDBC uses milliseconds.
        arguments["connect_timeout"] /= 1000
    # PyMySQL would encode the password as Latin-1.
    arguments["password"] = given.get("password", password or "").encode(errors="surrogateescape")
    if "sslaccept" in given and "sslcert" in given and "sslkey" not in given:
        given.setdefault("sslca", given.pop("sslcert"))  # In Prisma's URLs, it is the CA file.
    mode = _choose_mode(given)
    if mode is TlsMode.DISABLED:
        arguments["ssl_disabled"] = True
    elif mode is not TlsMode.PREFERRED:  # With a context, PyMySQL refuses a server without TLS.
        arguments["ssl"] = _create_context(mode, given)
    return arguments


def _normalize(text: str) -> str:
    return re.sub(r"[-_ ]", "", text.lower())


def _choose_mode(given: Mapping[str, str]) -> TlsMode:
    """Return the strongest mode that any parameter asks for."""
    try:
        asked = [_MODES[key][_normalize(given[key])] for key in _MODES.keys() & given]
    except KeyError:
        raise ConfigurationError(
            f"A TLS parameter in the database URL has an unsupported value. Use {_MODE_HINT}."
        ) from None
    if "sslca" in given:
        asked.append(TlsMode.VERIFY_CA if _HOST_NAME_CHOICES & set(given) else max(TlsMode))
    if given.keys() & _TLS_OPTIONS:
        asked.append(TlsMode.REQUIRED)
    mode = max((mode for mode in asked if mode is not None), default=TlsMode.PREFERRED)
    if mode is not TlsMode.DISABLED and TlsMode.DISABLED in asked:
        raise ConfigurationError(
            f"The database URL turns TLS both on and off. Use only {_MODE_HINT}."
        )
    return mode


def _create_context(mode: TlsMode, given: Mapping[str, str]) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = mode is TlsMode.VERIFY_IDENTITY
    names = _normalize(given.get("tlsversion", ",".join(_TLS_VERSIONS))).split(",")
    if not _TLS_VERSIONS.keys() >= set(names):
        raise ConfigurationError(
            "The URL parameter tls-version has an unsupported value. Use TLSv1.2, TLSv1.3 or both, "
            "separated by a comma."
        )
    versions = [_TLS_VERSIONS[name] for name in names]
    context.minimum_version, context.maximum_version = min(versions), max(versions)
    try:
        if mode < TlsMode.VERIFY_CA:
            context.verify_mode = ssl.CERT_NONE
        elif given.get("sslca", "system") == "system":
            context.load_default_certs()
        else:
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
            kind = "capath" if Path(given["sslca"]).is_dir() else "cafile"
            context.load_verify_locations(**{kind: given["sslca"]})
        if given.keys() & {"sslcert", "sslkey"}:
            context.load_cert_chain(
                given.get("sslcert", ""), given.get("sslkey"), given.get("sslkeypassword", "")
            )
    except (OSError, ValueError) as error:
        raise ConfigurationError(
            f"A TLS file in the database URL cannot be loaded: {error}. Set ssl-ca, ssl-cert and "
            "ssl-key to the paths of PEM files."
        ) from None
    return context
