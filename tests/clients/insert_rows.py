"""A plain subscriber that inserts readings in batches, for comparison with the PostgreSQL connector.

Usage: insert_rows.py BROKER_HOST DATABASE_URL. It resumes the session `script`, and prints its count every 10,000 rows.
It acknowledges each message on arrival, so unlike the connector it loses a batch if it crashes.
"""

import json
import sys
from datetime import UTC, datetime
from uuid import uuid4

import paho.mqtt.client as mqtt
import psycopg

BATCH = 500

database = psycopg.connect(sys.argv[2], autocommit=True, sslmode="disable")
rows = []
inserted = 0


def on_message(_client, _data, message):
    global inserted
    reading = json.loads(message.payload)
    if reading["value"] > -50:
        rows.append((uuid4(), datetime.now(UTC), message.topic.split("/")[1], reading["value"], reading["unit"]))
    if len(rows) == BATCH:
        with database.cursor().copy("COPY readings FROM STDIN") as copy:
            for row in rows:
                copy.write_row(row)
        inserted += len(rows)
        rows.clear()
        if inserted % 10_000 == 0:
            print(inserted, flush=True)


client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, "script", protocol=mqtt.MQTTv5)
client.on_message = on_message
client.connect(sys.argv[1], clean_start=False)
client.loop_forever()
