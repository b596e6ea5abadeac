"""The logic behind the OAuth endpoints, independent of HTTP.

Read `device_flow` first, then `device_approval` and `refresh_tokens`, which together log an agent in
without a secret. MCP clients log in through a browser instead: `login_clients` and
`client_documents` identify them, `consent` approves them, and `authorization_codes` starts their
login. `assertions` authenticates clients by public key. `revocation` revokes and introspects tokens.
"""
