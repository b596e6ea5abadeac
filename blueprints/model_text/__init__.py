"""Text for a language model, which the MCP tools and a claim with `describe` share.

`events` describes a claimed event, and `notes` says what to do with it. `untrusted` marks what others
wrote, and `fields` turns a description into text. The sentences here name no tool and no option,
because a model reads them both in tool results and in a shell.
"""
