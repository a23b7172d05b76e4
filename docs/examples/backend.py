"""The backend of docs/build-a-product.md: it hears the fridges of all customers, and tells a warm one to cool."""

import json
import os
import threading
import time
import uuid
from dataclasses import dataclass

import paho.mqtt.client as mqtt
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.reasoncodes import ReasonCode

MAX_CELSIUS = 8
COMMAND_SECONDS = 300


@dataclass(frozen=True)
class Command:
    tenant: str
    device: str
    receipt_id: str


class Backend:
    def __init__(self, client: mqtt.Client) -> None:
        self._client = client
        # The commands without a receipt, and their deadlines. Replicas would share these in a database.
        self._unconfirmed: dict[Command, float] = {}

    def handle(self, message: mqtt.MQTTMessage) -> None:
        # mast has put the tenant in front of the topic, and the plan's rules allow a device only its own name.
        match message.topic.split("/"):
            case [tenant, "readings", device]:
                self._on_reading(tenant, device, message.payload)
            case [tenant, "$receipts", device]:
                receipt = json.loads(message.payload)
                self._on_receipt(Command(tenant, device, receipt["id"]), receipt["status"])

    def _on_reading(self, tenant: str, device: str, payload: bytes | bytearray) -> None:
        try:
            celsius = float(json.loads(payload)["celsius"])
        except (ValueError, KeyError, TypeError, OverflowError, RecursionError):
            # A crash would bring the same message back, and stop the backend for all customers.
            print(f"{tenant}/{device}: invalid reading", flush=True)
            return
        print(f"{tenant}/{device}: {celsius} C", flush=True)
        if celsius > MAX_CELSIUS:
            self._send(Command(tenant, device, uuid.uuid4().hex), "cool")

    def _send(self, command: Command, payload: str) -> None:
        properties = Properties(PacketTypes.PUBLISH)  # type: ignore[no-untyped-call]
        properties.UserProperty = ("mast-receipt", command.receipt_id)
        properties.MessageExpiryInterval = COMMAND_SECONDS
        self._client.publish(f"{command.tenant}/commands/{command.device}", payload, qos=1, properties=properties)
        self._unconfirmed[command] = time.monotonic() + COMMAND_SECONDS
        print(f"{command.tenant}/{command.device}: command sent", flush=True)

    def _on_receipt(self, command: Command, status: str) -> None:
        # Receipts can repeat, and can belong to other senders' commands.
        if self._unconfirmed.pop(command, None) is not None:
            print(f"{command.tenant}/{command.device}: command {status}", flush=True)

    def report_timeouts(self) -> None:
        """Without a receipt, the device may or may not have the command."""
        now = time.monotonic()
        for command in [command for command, deadline in self._unconfirmed.items() if deadline < now]:
            self._on_receipt(command, "unconfirmed")


def on_connect(client: mqtt.Client, _data: object, _flags: object, reason: ReasonCode, _properties: object) -> None:
    if reason.is_failure:
        print(f"mast refused the login: {reason}", flush=True)
    else:
        client.subscribe([("+/readings/+", 1), ("+/$receipts/+", 1)])


def main() -> None:
    client = mqtt.Client(CallbackAPIVersion.VERSION2, protocol=mqtt.MQTTv5)
    client.username_pw_set("_global:backend", os.environ["BACKEND_SECRET"])
    backend = Backend(client)
    lock = threading.Lock()

    def on_message(_client: mqtt.Client, _data: object, message: mqtt.MQTTMessage) -> None:
        # Paho acknowledges the message after this returns, so a crash repeats it.
        with lock:
            backend.handle(message)

    client.on_connect = on_connect
    client.on_message = on_message
    client.connect("127.0.0.1", 1884)
    client.loop_start()
    while True:
        time.sleep(1)
        with lock:
            backend.report_timeouts()


if __name__ == "__main__":
    main()
