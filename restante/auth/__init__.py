"""Authentication of agents, services and members.

Read `authenticator` first: it turns the bearer token of each API request into a principal.
`access_tokens` defines the token format, and `server_keys` holds the keys that sign it. The
subpackages cover the OAuth grants (`oauth`), console sign-in (`login`) and signed requests
(`signatures`).
"""
