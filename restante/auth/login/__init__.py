"""Console sign-in for members.

Read `sessions` first. A session starts from a one-time link (`links`) or from an OpenID Connect login
(`oidc_flow`, supported by the other `oidc_*` modules). `members` manages a tenant's members, and
`drafts` preserves form input while a member signs in again.
"""
