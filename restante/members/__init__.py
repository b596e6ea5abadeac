"""Members, who are the people that use the console, and their sign-in.

`accounts` creates and changes members, and `manage` does so on behalf of a tenant admin. A session
(`sessions`) starts from a one-time link (`links`), a passkey (`relying_party`) or an OpenID Connect
login (`oidc_flow`). `drafts` preserves form input while a member signs in again.
"""
