"""Tenants, projects, agents and services, and the scopes granted to them.

Read `admin` first: its `AdminCaller` is the caller that most functions here take. Every such
function checks a permission with `AdminCaller.require` and can raise its errors. Then read
`clients` for what agents and services have in common, `grants` for scopes and `caps` for limits.
"""
