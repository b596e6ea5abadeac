"""The server's only outbound HTTP client, with protection against server-side request forgery (SSRF).

Read `client` first. It parses a URL (`url`), checks the URL and every address that it resolves to
(`policy`, `addresses`), and connects to one of the checked addresses (`connection`). A callback's
connections wait in the `pool` between its requests.

Never make an outbound request while a database transaction is open.
"""
