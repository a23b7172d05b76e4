"""Compares mast's Kafka connector with Kafka's Java producer and with an earlier build.

Usage: kafka.py kill MAST        the pause when the URL's broker, one of three, is killed and restarted under load
       kafka.py cpu OLD NEW      CPU time per message while a backlog drains, paired
       kafka.py upgrade OLD NEW  whether NEW sends a backlog that OLD stored to the same partitions
"""

import statistics
import sys
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path
from typing import IO

from kafka_processes import (
    HOST,
    JAVA,
    Kafka,
    Mast,
    Record,
    port_of,
    spawn,
)
from waiting import DEADLINE_SECONDS

KEYS = 30
MAX_PAUSE_RATIO = 1.5
BACKLOG = 200_000
CPU_RUN_SECONDS = 100


def send_rounds(mast: Mast, java: IO[str], stop: threading.Event) -> int:
    """Gives both producers the round's number for each key. Returns the number of rounds."""
    rounds = 0
    while not stop.wait(0.05):
        messages = [(f"t/{key}", str(rounds)) for key in range(KEYS)]
        mast.publish(messages)
        java.writelines(f"{key} {value}\n" for key, value in messages)
        java.flush()
        rounds += 1
    return rounds


def longest_pause(records: list[Record], rounds: int) -> float:
    """Checks that each key has every round once and in order. Returns the most seconds between two of them."""
    by_key: dict[str, list[Record]] = defaultdict(list)
    for record in records:
        by_key[record.key].append(record)
    for key in range(KEYS):
        if [int(record.value) for record in by_key[f"t/{key}"]] != list(range(rounds)):
            raise SystemExit(f"t/{key} has lost, repeated or reordered records")
    return max(later.timestamp - earlier.timestamp for stored in by_key.values() for earlier, later in pairwise(stored)) / 1000


def kill(stack: ExitStack, binary: str) -> None:
    kafka = Kafka(stack)
    kafka.start(3)
    victim = kafka.start_separately(2)
    for topic in ("mast", "java"):
        kafka.create_topic(topic, [[2, 3, 1], [3, 1, 2], [1, 2, 3]] * 2)
    java = spawn(stack, [*JAVA, str(Path(__file__).with_name("LineProducer.java")), f"{HOST}:{port_of(2)}", "java"])
    assert java.stdin and java.stdout
    java.stdout.readline()
    mast = Mast(stack, binary)
    mast.create("mast", 2)
    stop = threading.Event()
    load = stack.enter_context(ThreadPoolExecutor()).submit(send_rounds, mast, java.stdin, stop)
    stack.callback(stop.set)
    mast.until_delivered("mast", 100 * KEYS)
    victim.kill()
    # A producer that waits for this broker exceeds the allowed pause.
    time.sleep(20)
    kafka.start_separately(2)
    time.sleep(5)
    stop.set()
    rounds = load.result()
    java.communicate(timeout=DEADLINE_SECONDS)
    mast.until_delivered("mast", rounds * KEYS)
    pause = longest_pause(kafka.records("mast"), rounds)
    java_pause = longest_pause(kafka.records("java"), rounds)
    print(f"{rounds * KEYS} messages, each once and in order. Pause: mast {pause:.1f} s, Java {java_pause:.1f} s")
    if pause > MAX_PAUSE_RATIO * java_pause:
        raise SystemExit(f"the pause exceeds {MAX_PAUSE_RATIO} times Java's")


def drain(binary: str) -> float:
    """Returns CPU seconds per million messages."""
    with ExitStack() as stack:
        mast = Mast(stack, binary)
        mast.create("cpu", 1, enabled=False)
        burst = [(f"t/{number % 100}", f"{number:64}") for number in range(1000)]
        for _ in range(BACKLOG // len(burst)):
            mast.publish(burst)
        before = mast.cpu_seconds()
        mast.connector("PATCH", "cpu", enabled=True)
        mast.until_delivered("cpu", BACKLOG)
        return (mast.cpu_seconds() - before) / BACKLOG * 1e6


def cpu(stack: ExitStack, old: str, new: str) -> None:
    Kafka(stack).create_topic("cpu", [[1]] * 4)
    end = time.monotonic() + CPU_RUN_SECONDS
    drain(old)  # Warms Kafka up.
    ratios: list[float] = []
    while not ratios or time.monotonic() < end:
        order = [new, old] if len(ratios) % 2 else [old, new]
        costs = {binary: drain(binary) for binary in order}
        ratios.append(costs[new] / costs[old])
        print(f"CPU s per million: old {costs[old]:.2f}, new {costs[new]:.2f}", flush=True)
    print(f"new/old: median {statistics.median(ratios):.2f} of {len(ratios)} pairs, from {min(ratios):.2f} to {max(ratios):.2f}")


def upgrade(stack: ExitStack, old: str, new: str) -> None:
    kafka = Kafka(stack)
    mast = Mast(stack, old)
    # The whole topic, one of its levels, and a level that it lacks.
    levels = (0, 2, 5)
    for level in levels:
        for build in ("old", "new"):
            kafka.create_topic(f"{build}-{level}", [[1]] * 7)
            mast.create(f"{build}-{level}", 1, key_level=level, enabled=build == "old")
    messages = [(f"t/{number % 300}{'é' * (number % 4)}/state", str(number)) for number in range(1000)]
    mast.publish(messages)
    for level in levels:
        mast.until_delivered(f"old-{level}", len(messages))
    mast.process.terminate()
    mast.process.wait()
    mast.start(new)

    def contents(topic: str) -> list[object]:
        records = sorted(kafka.records(topic), key=lambda record: record.partition)
        return [(record.partition, record.key, record.value, sorted(record.headers)) for record in records]

    for level in levels:
        mast.connector("PATCH", f"new-{level}", enabled=True)
        mast.until_delivered(f"new-{level}", len(messages))
        if contents(f"new-{level}") != contents(f"old-{level}"):
            raise SystemExit(f"key_level={level}: the records differ")
        print(f"key_level={level}: {len(messages)} records have the same partitions, order, keys, values and header names")


def main() -> None:
    with ExitStack() as stack:
        match sys.argv[1:]:
            case ["kill", binary]:
                kill(stack, binary)
            case ["cpu", old, new]:
                cpu(stack, old, new)
            case ["upgrade", old, new]:
                upgrade(stack, old, new)
            case _:
                raise SystemExit(__doc__)


if __name__ == "__main__":
    main()
