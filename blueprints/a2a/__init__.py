"""The Agent2Agent (A2A) server: an agent card and a JSON-RPC endpoint for each agent.

Start with `endpoint`, which reads a request and passes it to one of the `methods`. `stream` sends a
task's updates or its outcome, and `legacy` translates between A2A 0.3 and 1.0. Tasks are stored by
`restante.a2a`, so any process can serve any request.
"""
