"""Errors for rejected signatures and digests. Each docstring is the error's default message."""

from __future__ import annotations

from restante.errors import RestanteError


class SignatureError(RestanteError):
    """The signature of the request is not accepted."""


class SignatureMissing(SignatureError):
    """The request had to be signed, and is not."""


class SignatureMalformed(SignatureError):
    """Signature and Signature-Input are not one readable pair."""


class SignatureComponentMissing(SignatureError):
    """The signature does not cover a component that it has to."""


class SignatureComponentInvalid(SignatureError):
    """The signature covers a component that the request has not, or not so."""


class SignatureParamMissing(SignatureError):
    """The signature lacks one of `created`, `expires`, `keyid`, `nonce`."""


class SignatureExpired(SignatureError):
    """The signature's `expires` has passed."""


class SignatureNotYetValid(SignatureError):
    """The signature's `created` lies more than 30 s in the future."""


class SignatureWindowInvalid(SignatureError):
    """The signature's `expires` is not after its `created`."""


class SignatureWindowTooLong(SignatureError):
    """The signature's `expires` is more than 300 s after its `created`."""


class SignatureUnknownKey(SignatureError):
    """There is no such signing key for this agent."""


class SignatureAlgMismatch(SignatureError):
    """The signature names another algorithm than its key is for."""


class SignatureNonceInvalid(SignatureError):
    """The signature's `nonce` has not 16 to 128 characters."""


class SignatureNonceReplayed(SignatureError):
    """The signature's `nonce` was used before with this key."""


class SignatureAmbiguous(SignatureError):
    """The request carries more than one signature."""


class SignatureInvalid(SignatureError):
    """The signature does not verify."""


class DigestError(RestanteError):
    """The digest of the body is not accepted."""


class DigestMismatch(DigestError):
    """The body is not the one that Content-Digest was made of."""


class DigestMalformed(DigestError):
    """Content-Digest cannot be read as a dictionary of byte sequences."""


class DigestInvalid(DigestError):
    """Content-Digest holds a value that no digest of its algorithm can have."""


class DigestUnsupported(DigestError):
    """Content-Digest names no algorithm that is taken: send sha-256 or sha-512."""
