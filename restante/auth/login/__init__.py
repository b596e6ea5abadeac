"""Console sign-in for operators.

Read `sessions` first. A session starts from a one-time link (`links`) or from an OpenID Connect login
(`oidc_flow`, supported by the other `oidc_*` modules). `members` manages a tenant's operators, and
`drafts` preserves form input while an operator signs in again.
"""
