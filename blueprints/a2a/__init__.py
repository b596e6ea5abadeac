"""The Agent2Agent (A2A) 1.0 server: an agent card and a JSON-RPC endpoint for each agent.

Start with `endpoint`, which reads a request and passes it to one of the `methods`. `stream` sends a
task's updates. Tasks are stored by `restante.a2a`, so any process can serve any request.
"""
