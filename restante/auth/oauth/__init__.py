"""The logic behind the OAuth endpoints, independent of HTTP.

Read `device_flow` first, then `device_approval` and `refresh_tokens`, which together log an agent in
without a secret. `assertions` authenticates clients by public key. `revocation` revokes and
introspects tokens.
"""
