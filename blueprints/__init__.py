"""The HTTP layer: Flask blueprints, with one package for each audience.

`api` is the framework that the JSON endpoints are built on, so read it first. `producers`, `agents`
and `admin` hold those endpoints, and `mcp` offers them to models as tools. `oauth` issues tokens,
`console` is the web interface for members, and `public` serves documentation and health checks.
Business rules belong in `restante`.
"""
