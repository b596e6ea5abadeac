"""Authorisation: scopes for agents and services, and roles for members.

Read `scopes` first, then `principal`, which operations use to check a caller's scopes.
`token_scopes` chooses the scopes of a new token. `roles` lists what each member role may do.
"""
