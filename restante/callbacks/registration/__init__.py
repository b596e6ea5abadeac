"""Register, verify and approve callbacks.

An agent registers or changes a callback (`manage`), its endpoint passes a challenge (`challenger`),
and a tenant admin approves it (`approval`). `host_limit` protects hosts from unwanted challenges.
"""
