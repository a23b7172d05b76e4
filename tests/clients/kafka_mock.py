"""Runs librdkafka's mock cluster with the topic in argv[1], prints its addresses, and ends when stdin closes."""

import sys

from confluent_kafka import Producer

producer = Producer({"test.mock.num.brokers": 3, "log_level": 0})
cluster = producer.list_topics(sys.argv[1], timeout=30)
print(",".join(f"{broker.host}:{broker.port}" for broker in cluster.brokers.values()), flush=True)
sys.stdin.read()
