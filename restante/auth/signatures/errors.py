"""Errors for rejected signatures and digests. Each docstring is the error's default message."""

from __future__ import annotations

from restante.errors import RestanteError


class SignatureError(RestanteError):
    """The server rejected the request's signature."""


class SignatureMissing(SignatureError):
    """The request must be signed (RFC 9421), but it has no signature."""


class SignatureMalformed(SignatureError):
    """The Signature or Signature-Input header is missing or malformed."""


class SignatureComponentMissing(SignatureError):
    """The signature does not cover a required component."""


class SignatureComponentInvalid(SignatureError):
    """The signature covers a component that is invalid or is not in the request."""


class SignatureParamMissing(SignatureError):
    """The signature lacks a required parameter: `created`, `expires`, `keyid` or `nonce`."""


class SignatureExpired(SignatureError):
    """The signature has expired."""


class SignatureNotYetValid(SignatureError):
    """The signature's `created` time is more than 30 seconds in the future."""


class SignatureWindowInvalid(SignatureError):
    """The signature's `expires` time must be later than its `created` time."""


class SignatureWindowTooLong(SignatureError):
    """The signature's `expires` time must be at most 300 seconds after its `created` time."""


class SignatureUnknownKey(SignatureError):
    """The signature's `keyid` is not the `signing_key_id` of the request's access token."""


class SignatureAlgMismatch(SignatureError):
    """The signature's `alg` does not match the algorithm of its key."""


class SignatureNonceInvalid(SignatureError):
    """The signature's `nonce` must be 16 to 128 characters long."""


class SignatureNonceReplayed(SignatureError):
    """The signature's `nonce` was already used with this key. Sign again with a new nonce."""


class SignatureAmbiguous(SignatureError):
    """The request has more than one signature. Send only one."""


class SignatureInvalid(SignatureError):
    """The signature does not match the request. Check the key and the signed components."""


class DigestError(RestanteError):
    """The server rejected the Content-Digest header."""


class DigestMismatch(DigestError):
    """The Content-Digest header does not match the body. Hash the exact bytes that you send."""


class DigestMalformed(DigestError):
    """The Content-Digest header is not a dictionary of byte sequences (RFC 9530)."""


class DigestInvalid(DigestError):
    """A digest in the Content-Digest header has the wrong length for its algorithm."""


class DigestUnsupported(DigestError):
    """The Content-Digest header has no supported algorithm. Use sha-256 or sha-512."""
