"""Verify signed requests: HTTP Message Signatures (RFC 9421) with Content-Digest (RFC 9530).

Read `verify` first. `base` parses the headers and builds the signed text, `jwk` validates public
keys, and `signing_keys` derives the key of each access token.

`http_sf` parses the headers and `http_message_signatures` does the cryptography. The required
components and parameters, the validity window and the nonces are checked here, because that library
does not enforce them and reads the system clock.
"""
