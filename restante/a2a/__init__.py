"""Tasks of the Agent2Agent (A2A) protocol, version 1.0, on top of an agent's inbox.

Start with `send`, which publishes a message as an event, and `progress`, which makes a task follow
its events. `results` turns an ack's result into a status and artifacts. `tasks` writes tasks,
`views` and `listing` read them, and `agents` decides who may call an agent.
"""
