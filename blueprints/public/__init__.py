"""Routes that need no credentials: the home page, documentation, health checks and metrics.

Start with `openapi`, which generates the OpenAPI document from the endpoint declarations.
"""
