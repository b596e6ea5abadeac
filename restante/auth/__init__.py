"""Authentication of agents and services.

Read `authenticator` first: it turns the bearer token of each API request into a principal.
`access_tokens` defines the token format, and `server_keys` holds the keys that sign it. The
subpackages cover the OAuth grants (`oauth`) and signed requests (`signatures`).
"""
