"""Amazon SQS as emulated by moto, through boto3. Messages are kept in memory only."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import boto3

from bench.harness.load import ClientFactory
from bench.peers.base import Peer, Workspace, new_queue_names
from tests.support.ports import free_port

MAX_BATCH = 10


class MotoSQS(Peer):
    """Uses one queue per client on moto's standalone server."""

    name = "moto-sqs"
    libraries = ("boto3", "moto")
    max_publish_batch = max_claim_batch = MAX_BATCH
    durable = False
    settings = "in memory, moto's threaded server"

    def __init__(self, workspace: Workspace) -> None:
        self.port = free_port()
        command = [workspace.python, "-m", "moto.server", "-H", "127.0.0.1", "-p", str(self.port)]
        self.process = workspace.start("moto", command, self.port)
        self._urls: list[str] = []

    def prepare(self) -> ClientFactory:
        admin = self._connect()
        for url in self._urls:
            admin.delete_queue(QueueUrl=url)
        attributes = {"VisibilityTimeout": "60"}
        self._urls = [
            admin.create_queue(QueueName=name, Attributes=attributes)["QueueUrl"]
            for name in new_queue_names()
        ]
        sqs = self._connect()  # Slow to create. It connects on first use, after the fork.
        return lambda number: SQSClient(sqs, self._urls[number])

    def _connect(self) -> Any:
        return boto3.session.Session().client(
            "sqs",
            endpoint_url=f"http://127.0.0.1:{self.port}",
            region_name="us-east-1",
            aws_access_key_id="bench",
            aws_secret_access_key="bench",  # noqa: S106 - moto accepts any key
        )


class SQSClient:
    def __init__(self, server: Any, url: str) -> None:
        self.server, self.url = server, url

    def publish(self, bodies: Sequence[bytes]) -> None:
        for first in range(0, len(bodies), MAX_BATCH):
            entries = [
                {"Id": str(number), "MessageBody": body.decode()}
                for number, body in enumerate(bodies[first : first + MAX_BATCH])
            ]
            response = self.server.send_message_batch(QueueUrl=self.url, Entries=entries)
            if len(response["Successful"]) != len(entries):
                raise RuntimeError("Some messages were not published.")

    def claim(self, limit: int) -> Sequence[Any]:
        response = self.server.receive_message(QueueUrl=self.url, MaxNumberOfMessages=limit)
        messages: Sequence[Any] = response.get("Messages", ())
        return messages

    def ack(self, claimed: Sequence[Any]) -> None:
        entries = [
            {"Id": str(number), "ReceiptHandle": message["ReceiptHandle"]}
            for number, message in enumerate(claimed)
        ]
        response = self.server.delete_message_batch(QueueUrl=self.url, Entries=entries)
        if len(response["Successful"]) != len(entries):
            raise RuntimeError("An ack was rejected.")

    def payloads(self, claimed: Sequence[Any]) -> list[Any]:
        return [message["Body"].encode() for message in claimed]

    def close(self) -> None:
        self.server.close()
