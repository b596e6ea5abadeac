"""Read the query parameters of a MySQL URL.

Hosting providers show URLs for many drivers, and each driver has its own names for the same few
options. This module accepts those names, ignoring case, hyphens and underscores. It rejects every
other parameter, so that a misspelled option cannot leave a connection less secure than intended.
"""

from __future__ import annotations

import difflib
import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import TypeVar

from restante.storage.mysql.tls import TLS_VERSIONS, TlsMode, TlsOptions

T = TypeVar("T")
ModeRange = tuple[TlsMode, TlsMode]
"""The weakest and the strongest TLS mode that a parameter allows."""

_ANY = (TlsMode.DISABLED, TlsMode.VERIFY_IDENTITY)
_OFF = (TlsMode.DISABLED, TlsMode.DISABLED)
_ENCRYPT = (TlsMode.REQUIRED, TlsMode.VERIFY_IDENTITY)
_TRUST_ANY = (TlsMode.REQUIRED, TlsMode.REQUIRED)
_CHECK_CA = (TlsMode.VERIFY_CA, TlsMode.VERIFY_IDENTITY)
_CHECK_HOST = (TlsMode.VERIFY_IDENTITY, TlsMode.VERIFY_IDENTITY)
_SKIP_CA = (TlsMode.DISABLED, TlsMode.REQUIRED)
_SKIP_HOST = (TlsMode.DISABLED, TlsMode.VERIFY_CA)
_PREFER = (TlsMode.PREFERRED, TlsMode.VERIFY_CA)


def _switch(on: T, off: T) -> dict[str, T]:
    return dict.fromkeys(("true", "1", "on", "yes"), on) | dict.fromkeys(
        ("false", "0", "off", "no"), off
    )


_MODE_PARAMETERS: dict[str, dict[str, ModeRange]] = {
    "sslmode": {  # The `mysql` client and Connector/J. The second names are PostgreSQL's.
        **dict.fromkeys(("disabled", "disable"), _OFF),
        **dict.fromkeys(("preferred", "prefer"), _PREFER),
        **dict.fromkeys(("required", "require"), (TlsMode.REQUIRED, TlsMode.VERIFY_CA)),
        "verifyca": (TlsMode.VERIFY_CA, TlsMode.VERIFY_CA),
        **dict.fromkeys(("verifyidentity", "verifyfull"), _CHECK_HOST),
        "trust": _TRUST_ANY,  # MariaDB Connector/J
    },
    "ssl": _switch(_CHECK_HOST, _OFF),  # Node.js, which also allows a JSON object.
    "tls": {**_switch(_CHECK_HOST, _OFF), "skipverify": _TRUST_ANY, "preferred": _PREFER},  # Go
    "sslaccept": {"strict": _CHECK_HOST, "acceptinvalidcerts": _TRUST_ANY},  # Prisma
    "usessl": _switch(_ENCRYPT, _OFF),  # JDBC
    "requiressl": _switch(_ENCRYPT, _ANY),
    "verifyservercertificate": _switch(_CHECK_CA, _SKIP_CA),
    "trustservercertificate": _switch(_SKIP_CA, _CHECK_CA),
    "ssldisabled": _switch(_OFF, (TlsMode.PREFERRED, TlsMode.VERIFY_IDENTITY)),  # PyMySQL
    "sslverifycert": _switch(_CHECK_CA, _SKIP_CA),
    "sslverifyidentity": _switch(_CHECK_HOST, _SKIP_HOST),
    "sslcheckhostname": _switch(_CHECK_HOST, _SKIP_HOST),
    "sslverifyservercert": _switch(_CHECK_HOST, _SKIP_CA),  # The `mariadb` client
}
_ALIASES = {
    **dict.fromkeys(("sslrootcert", "sslcapath", "serversslcert"), "sslca"),
    **dict.fromkeys(("socket", "socketpath"), "unixsocket"),
    **dict.fromkeys(("tlsversions", "enabledtlsprotocols"), "tlsversion"),
    **dict.fromkeys(("encoding", "characterencoding"), "charset"),
}
_DOCUMENTED = (
    *("ssl-mode", "ssl-ca", "ssl-cert", "ssl-key", "ssl-key-password", "tls-version"),
    *("unix_socket", "connect_timeout", "pipelining", "charset", "user", "password"),
)
# Restante always reconnects, uses Unicode, and converts times itself, in UTC.
_WITHOUT_EFFECT = frozenset(
    {"reconnect", "autoreconnect", "useunicode", "parsetime", "servertimezone", "timezone", "loc"}
    | {"uselegacydatetimecode", "allowpublickeyretrieval"}
)
_REMEDIES = {
    **dict.fromkeys(
        ("pool", "poolsize", "connectionlimit", "maxpoolsize"),
        "Remove it, and set RESTANTE_DATABASE_SLOTS instead",
    ),
    **dict.fromkeys(
        ("cloudsqlinstance", "socketfactory"),
        "Run the Cloud SQL Auth Proxy, and use unix_socket=/cloudsql/INSTANCE instead",
    ),
    **dict.fromkeys(
        ("sslidentity", "clientcertificatekeystoreurl"),
        "Convert the key store to PEM files, and use ssl-cert and ssl-key instead",
    ),
    **dict.fromkeys(
        ("sslcipher", "tlsciphersuites"), "Remove it, and set the ciphers on the server"
    ),
    "trustcertificatekeystoreurl": "Convert the key store to a PEM file, and use ssl-ca instead",
}
_MODE_REMEDY = "Use ssl-mode=DISABLED, PREFERRED, REQUIRED, VERIFY_CA or VERIFY_IDENTITY"


@dataclass(frozen=True, slots=True)
class ConnectionOptions:
    """The options of a MySQL URL.

    Attributes:
        pipelining: Whether to send several statements at once, or None to detect what works.
    """

    tls: TlsOptions = field(default_factory=TlsOptions)
    unix_socket: str | None = None
    connect_timeout_seconds: float = 5
    pipelining: bool | None = None


@dataclass(frozen=True, slots=True)
class _Parameter:
    """A parameter as the URL spells it."""

    name: str
    value: str

    def choose(self, choices: Mapping[str, T], remedy: str) -> T:
        if _normalize(self.value) not in choices:
            raise self.invalid(remedy)
        return choices[_normalize(self.value)]

    def invalid(self, remedy: str) -> ValueError:
        # The value is not quoted, because a misplaced password could be part of it.
        return ValueError(f"has an unsupported value for {self.name}. {remedy}")


def parse_options(query: Mapping[str, str]) -> ConnectionOptions:
    """Return the options that the parameters select. Raises ValueError for an unsupported one."""
    given = _index_parameters(query)
    if charset := given.get("charset"):
        charset.choose(dict.fromkeys(("utf8", "utf8mb3", "utf8mb4")), "Use charset=utf8mb4")
    if unicode := given.get("useunicode"):
        unicode.choose(dict.fromkeys(("true", "yes", "1")), "Remove it")
    if retrieval := given.get("allowpublickeyretrieval"):
        retrieval.choose({"true": True}, "Remove it, and use ssl-mode=VERIFY_IDENTITY instead")
    options = ConnectionOptions(_parse_tls(given), _find_value(given, "unixsocket"))
    if pipelining := given.get("pipelining"):
        choices: dict[str, bool | None] = {"auto": None, **_switch(on=True, off=False)}
        options = replace(options, pipelining=pipelining.choose(choices, "Use auto, on or off"))
    if timeout := given.get("connecttimeout"):
        if not re.fullmatch(r"[1-9][0-9]{0,5}", timeout.value):
            raise timeout.invalid("Use a whole number of seconds, such as connect_timeout=10")
        per_second = 1000 if timeout.name == "connectTimeout" else 1  # JDBC uses milliseconds.
        options = replace(options, connect_timeout_seconds=int(timeout.value) / per_second)
    return options


def _normalize(text: str) -> str:
    return re.sub(r"[-_]", "", text.strip().lower())


def _index_parameters(query: Mapping[str, str]) -> dict[str, _Parameter]:
    """Return the parameters by their normalized names."""
    known = {*_MODE_PARAMETERS, *_WITHOUT_EFFECT, *map(_normalize, _DOCUMENTED)}
    given: dict[str, _Parameter] = {}
    for name, value in query.items():
        key = _ALIASES.get(_normalize(name), _normalize(name))
        if key not in known:
            if any("password" in earlier for earlier in given):  # The name may be part of it.
                raise ValueError(
                    "has an unsupported parameter after the password. Write an & in the password "
                    "as %26, or move the password to the end to see the parameter's name"
                )
            raise ValueError(f"has the unsupported parameter {name[:50]}. {_suggest(key)}")
        if not value:
            raise ValueError(f"has no value for {name}. Add a value, or remove the parameter")
        if key in given and given[key].value != value:
            raise ValueError(f"sets both {given[key].name} and {name}. Remove one of them")
        given[key] = _Parameter(name, value)
    return given


def _suggest(key: str) -> str:
    if key in _REMEDIES:
        return _REMEDIES[key]
    if similar := difflib.get_close_matches(key, _DOCUMENTED, n=1, cutoff=0.7):
        return f"Write {similar[0]} instead, or remove the parameter"
    return f"Remove it, or use one of {', '.join(_DOCUMENTED)}"


def _find_value(given: Mapping[str, _Parameter], key: str) -> str | None:
    return given[key].value if key in given else None


def _parse_tls(given: dict[str, _Parameter]) -> TlsOptions:
    if "sslaccept" in given and "sslcert" in given and not given.keys() & {"sslkey", "sslca"}:
        given["sslca"] = given.pop("sslcert")  # In Prisma's URLs, sslcert is the CA file.
    if "sslcert" not in given and given.keys() & {"sslkey", "sslkeypassword"}:
        raise ValueError("has a client key but no client certificate. Add ssl-cert")
    ca = _find_value(given, "sslca")
    tls = TlsOptions(
        _choose_mode(given),
        None if ca == "system" else ca,
        _find_value(given, "sslcert"),
        _find_value(given, "sslkey"),
        _find_value(given, "sslkeypassword") or "",
    )
    if versions := given.get("tlsversion"):
        names = versions.value.lower().replace(" ", "").split(",")
        if not TLS_VERSIONS.keys() >= set(names):
            raise versions.invalid("Use TLSv1.2, TLSv1.3 or both, separated by a comma")
        tls = replace(tls, versions=tuple(TLS_VERSIONS[name] for name in names))
    return tls


def _choose_mode(given: Mapping[str, _Parameter]) -> TlsMode | None:
    """Return the mode that satisfies every parameter, or None if none of them asks for one.

    With a CA file, this is the strongest mode that they allow. Without one, it is the weakest.
    """
    implied = {"sslca": _CHECK_CA, "sslcert": _ENCRYPT, "tlsversion": _ENCRYPT}
    ranges = {
        parameter.name: implied.get(key) or _parse_mode_range(key, parameter)
        for key, parameter in given.items()
        if key in implied or key in _MODE_PARAMETERS
    }
    if not ranges:
        return None
    strictest = max(ranges, key=lambda name: ranges[name][0])
    laxest = min(ranges, key=lambda name: ranges[name][1])
    weakest, strongest = ranges[strictest][0], ranges[laxest][1]
    if weakest > strongest:
        raise ValueError(
            f"has the parameters {strictest} and {laxest}, which contradict each other. Remove "
            "one of them"
        )
    return strongest if "sslca" in given else min(max(weakest, TlsMode.PREFERRED), strongest)


def _parse_mode_range(key: str, parameter: _Parameter) -> ModeRange:
    if key != "ssl" or not parameter.value.startswith("{"):
        return parameter.choose(_MODE_PARAMETERS[key], _MODE_REMEDY)
    try:
        members = json.loads(parameter.value)
    except ValueError:
        members = {"rejectUnauthorized": None}
    verify = members.pop("rejectUnauthorized", True)
    if not isinstance(verify, bool) or members not in ({}, {"minVersion": "TLSv1.2"}):
        raise parameter.invalid("Use ssl-mode=VERIFY_IDENTITY, and ssl-ca=PATH for a CA file")
    return _CHECK_HOST if verify else _TRUST_ANY
