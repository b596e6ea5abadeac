"""Tenants, projects, agents, services and operators, and the scopes granted to them.

Read `operators` first: its `Administrator` is the caller that most functions here take. Every such
function checks a permission with `Administrator.require` and can raise its errors. Then read
`clients` for what agents and services have in common, `grants` for scopes and `caps` for limits.
"""
