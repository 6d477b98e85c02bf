"""A Kafka broker."""

import os
import sys

from tests.services.base import Server


class KafkaServer(Server):
    """librdkafka's mock Kafka broker.

    A restart loses its data and changes its port.
    """

    _PROGRAM = """
import threading
from confluent_kafka import Producer
producer = Producer({"test.mock.num.brokers": 1, "bootstrap.servers": "none"})
(broker,) = producer.list_topics(timeout=20).brokers.values()
with open("address", "w") as file:
    file.write(f"{broker.host}:{broker.port}\\n")
threading.Event().wait()
"""

    def __init__(self) -> None:
        super().__init__("kafka")

    def pause(self) -> None:
        """Also wait for its threads, which otherwise may still acknowledge a message."""
        super().pause()
        os.waitid(os.P_PID, self.pid, os.WSTOPPED)

    @property
    def url(self) -> str:
        """Return the URL for Celery."""
        return f"confluentkafka://{(self.folder / 'address').read_text().strip()}"

    def command(self) -> list[str]:
        """Return the command line."""
        return [sys.executable, "-c", self._PROGRAM]

    def answers(self) -> bool:
        """Return whether it has found its port."""
        address = self.folder / "address"
        return address.exists() and address.read_text().endswith("\n")
