"""The TLS options of hosting providers' database URLs, and the mode that each one means."""

from __future__ import annotations

from restante.storage.mysql.tls import TlsMode

MODES = {
    "reconnect=true&encoding=utf8&serverTimezone=UTC": None,
    "ssl-mode=REQUIRED": TlsMode.REQUIRED,
    "sslMode=VERIFY_IDENTITY&enabledTLSProtocols=TLSv1.2,TLSv1.3": TlsMode.VERIFY_IDENTITY,
    "ssl-mode=REQUIRED&ssl-ca=/ca.pem": TlsMode.VERIFY_CA,
    "ssl_mode=preferred": TlsMode.PREFERRED,
    "sslmode=require": TlsMode.REQUIRED,
    "sslmode=verify-full&sslrootcert=system": TlsMode.VERIFY_IDENTITY,
    "sslaccept=strict": TlsMode.VERIFY_IDENTITY,
    "sslaccept=accept_invalid_certs": TlsMode.REQUIRED,
    'ssl={"rejectUnauthorized":true}': TlsMode.VERIFY_IDENTITY,
    "ssl=%7B%22rejectUnauthorized%22:false%7D": TlsMode.REQUIRED,
    "ssl=true": TlsMode.VERIFY_IDENTITY,
    "tls=true": TlsMode.VERIFY_IDENTITY,
    "tls=skip-verify": TlsMode.REQUIRED,
    "useSSL=true&requireSSL=false": TlsMode.REQUIRED,
    "useSSL=true&verifyServerCertificate=true": TlsMode.VERIFY_CA,
    "useSSL=false&allowPublicKeyRetrieval=true": TlsMode.DISABLED,
    "ssl_ca=/ca.pem": TlsMode.VERIFY_IDENTITY,
    "ssl_ca=/ca.pem&ssl_check_hostname=false": TlsMode.VERIFY_CA,
    "ssl_verify_cert=true&ssl_verify_identity=true": TlsMode.VERIFY_IDENTITY,
    "ssl_cert=/client.pem": TlsMode.REQUIRED,
    "ssl-mode=VERIFY_IDENTITY&tls-version=TLSv1.3": TlsMode.VERIFY_IDENTITY,
    "tlsVersions=TLSv1.2&useLegacyDatetimeCode=false": TlsMode.REQUIRED,
    'ssl={"minVersion":"TLSv1.2","rejectUnauthorized":true}': TlsMode.VERIFY_IDENTITY,
    "sslMode=trust": TlsMode.REQUIRED,
    "tls=preferred": TlsMode.PREFERRED,
    "useSSL=yes&trustServerCertificate=on": TlsMode.REQUIRED,
    "useSSL=true&trustServerCertificate=false": TlsMode.VERIFY_CA,
    "ssl-verify-server-cert=true": TlsMode.VERIFY_IDENTITY,
    "serverSslCert=/ca.pem": TlsMode.VERIFY_IDENTITY,
    "ssl-capath=/ca.pem": TlsMode.VERIFY_IDENTITY,
    "ssl_disabled=true": TlsMode.DISABLED,
}
