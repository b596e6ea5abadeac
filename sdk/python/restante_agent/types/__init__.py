"""The API's request and response types, with one module for each feature.

All types are frozen dataclasses. Decoding ignores unknown fields, so a newer server is compatible.
The `raw` attribute of a response holds the JSON object as the server sent it.
"""
