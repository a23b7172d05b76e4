"""Starts a Sparkplug edge node with a device, and then reads their birth certificates as a late host would."""

import sys
import time

import pysparkplug as sparkplug
from paho.mqtt import subscribe

HOST = sys.argv[1]


def metrics(value):
    return [sparkplug.Metric(timestamp=1, name="level", datatype=sparkplug.DataType.INT32, value=value)]


def certificate(topic, kind):
    message = subscribe.simple(f"$sparkplug/certificates/spBv1.0/plant/{topic}", qos=1, hostname=HOST)
    values = {metric.name: metric.value for metric in kind.decode(message.payload).metrics}
    return bool(message.retain), values["level"]


for level in (10, 20):
    node = sparkplug.EdgeNode("plant", "gateway", metrics(level), client=sparkplug.Client(client_id="gateway"))
    node.register(sparkplug.Device("pump", metrics(level + 1)))
    node.connect(HOST)
    expected = [(True, level), (True, level + 1)]
    births = [("NBIRTH/gateway", sparkplug.NBirth), ("DBIRTH/gateway/pump", sparkplug.DBirth)]
    while [certificate(*birth) for birth in births] != expected:
        time.sleep(0.05)
    node.update(metrics(99))
    node.disconnect()
    assert [certificate(*birth) for birth in births] == expected
