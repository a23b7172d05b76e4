"""An MQTT 5 client whose calls wait for their responses."""

import time
from collections.abc import Callable

import paho.mqtt.client as mqtt
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.reasoncodes import ReasonCode

DEVICES_PORT = 1883
BACKENDS_PORT = 1884
NOT_AUTHORIZED = 0x87
TIMEOUT_SECONDS = 60


class Peer:
    def __init__(self, client_id: str, user: str | None, password: str, port: int = DEVICES_PORT) -> None:
        self.name = f"{user} as {client_id}"
        self.messages: list[mqtt.MQTTMessage] = []
        self._reasons: list[ReasonCode] = []
        self._client = mqtt.Client(CallbackAPIVersion.VERSION2, client_id, protocol=mqtt.MQTTv5)
        self._client.username_pw_set(user, password)
        self._client.on_connect = lambda _client, _data, _flags, reason, _properties: self._reasons.append(reason)
        self._client.on_publish = lambda _client, _data, _id, reason, _properties: self._reasons.append(reason)
        self._client.on_subscribe = lambda _client, _data, _id, reasons, _properties: self._reasons.extend(reasons)
        self._client.on_message = lambda _client, _data, message: self.messages.append(message)
        self._port = port

    def until(self, event: str, happened: Callable[[], object]) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not happened():
            assert time.monotonic() < deadline, f"{self.name} timed out waiting for {event}"
            status = self._client.loop(0.1)
            if status and not happened():
                raise ConnectionError(f"{self.name} was disconnected before {event}")

    def _reason(self, event: str) -> int:
        self.until(event, lambda: self._reasons)
        return int(self._reasons.pop().value)

    def use_websocket(self, path: str, headers: dict[str, str]) -> None:
        self._client.transport = "websockets"
        self._client.ws_set_options(path, headers)

    def connect(self, will_topic: str | None = None) -> int:
        if will_topic:
            self._client.will_set(will_topic, "will")
        self._client.connect("127.0.0.1", self._port, keepalive=0)
        return self._reason("its CONNACK")

    def publish(self, topic: str, payload: str, retain: bool = False) -> int:
        self._client.publish(topic, payload, qos=1, retain=retain)
        return self._reason(f"the PUBACK for {topic}")

    def subscribe(self, topic_filter: str) -> int:
        self._client.subscribe(topic_filter, qos=1)
        return self._reason(f"the SUBACK for {topic_filter}")

    def disconnect(self) -> None:
        self._client.disconnect()
