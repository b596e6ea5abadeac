"""Call a demo server with the generated Python client.

Usage: use_client.py URL AGENT_ID SECRET. The generated package must be on the import path.
"""

import importlib
import pkgutil
import sys

import restante_client
from restante_client import AuthenticatedClient, Client, models
from restante_client.api.assignments import create_assignment
from restante_client.api.claims import ack_event, claim_events
from restante_client.api.o_auth import create_token
from restante_client.api.publishing import publish_events

url, agent_id, secret = sys.argv[1:]
PAYLOAD = {"type": "order.created", "order": 7, "lines": [{"sku": "a"}]}

for module in pkgutil.walk_packages(restante_client.__path__, "restante_client."):
    importlib.import_module(module.name)

token = create_token.sync(
    client=Client(url, httpx_args={"auth": (agent_id, secret)}),
    body=models.CreateTokenBody(
        grant_type=models.CreateTokenBodyGrantType.CLIENT_CREDENTIALS,
        scope="agent:demo:publish agent:demo:claim",
    ),
)
client = AuthenticatedClient(url, token.access_token, raise_on_unexpected_status=True)

published = publish_events.sync(
    client=client,
    body=models.AddressedPublication(
        project="demo",
        recipients=[agent_id],
        payload=models.AddressedPublicationPayload.from_dict(PAYLOAD),
    ),
)
assert isinstance(published, models.PublishResponse), published

claimed = claim_events.sync(agent_id, client=client, body=models.ClaimRequest())
assert isinstance(claimed, models.ClaimResponse), claimed
(event,) = (event for event in claimed.events if event.event_id == published.events[0].event_id)
assert event.payload.to_dict() == PAYLOAD, event

acknowledged = ack_event.sync(
    agent_id,
    event.event_id,
    client=client,
    body=models.AckRequest(claim_generation=event.claim_generation, result={"ok": True}),
)
assert isinstance(acknowledged, models.AckResponse), acknowledged

assignment = create_assignment.sync(
    client=client,
    body=models.CreateAssignmentRequest(
        project="demo",
        candidates=[agent_id],
        payload=models.CreateAssignmentRequestPayload.from_dict(PAYLOAD),
    ),
)
assert isinstance(assignment, models.Assignment), assignment
assert assignment.project == "demo", assignment

# A PATCH request must contain only the fields that the caller set.
assert models.UpdateProjectRequest().to_dict() == {}

sys.stdout.write(f"{acknowledged.status}\n")
