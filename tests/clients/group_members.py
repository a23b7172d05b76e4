"""Runs members of a shared subscription with paho-mqtt, and prints each message before it is acknowledged.

Usage: group_members.py COUNT FILTER HOST...

Each member has a persistent session, starts on another host, and moves to the next one when its connection ends. Output:
`ready` once per member, then `MEMBER TOPIC PAYLOAD` in the order in which the members handle messages.
"""

import sys
import threading
import time

import paho.mqtt.client as mqtt

count, topic_filter, hosts = int(sys.argv[1]), sys.argv[2], sys.argv[3:]
output = threading.Lock()


def report(*fields):
    with output:
        print(*fields, flush=True)


def run(number):
    def on_connect(client, _data, flags, reason, _properties):
        if not reason.is_failure and not flags.session_present:
            client.subscribe(topic_filter, 1)

    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, f"member-{number}", clean_session=False)
    client.on_connect = on_connect
    client.on_subscribe = lambda *_: report("ready")
    client.on_message = lambda _client, _data, message: report(number, message.topic, message.payload.decode())
    for attempt in range(number, number + 10_000):
        try:
            client.connect(hosts[attempt % len(hosts)])
            while client.loop() == mqtt.MQTT_ERR_SUCCESS:
                pass
        except OSError:
            pass
        time.sleep(0.1)


for member in range(count):
    threading.Thread(target=run, args=(member,), daemon=True).start()
# The caller ends this program by closing its input.
sys.stdin.read()
