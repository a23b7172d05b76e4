"""Plays one scenario against Mosquitto and then against mast."""

import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from brokers import Broker, Mast, MastWithApiUsers, Mosquitto
from network import Network
from oracle import Oracle, Outcome
from player import Player
from steps import Scenario
from waiting import Failure


@contextmanager
def reported_as(place: str) -> Iterator[None]:
    try:
        yield
    except (Failure, OSError, subprocess.SubprocessError) as error:
        raise Failure(f"{place}: {error}") from error


@contextmanager
def running(kind: type[Broker], directory: Path) -> Iterator[Player]:
    with (
        reported_as(kind.name),
        closing(Network()) as network,
        closing(kind(directory, network)) as broker,
        closing(Player(broker)) as player,
    ):
        broker.start()
        yield player


def record_mosquitto(scenario: Scenario, directory: Path) -> list[Outcome]:
    outcomes = []
    with running(Mosquitto, directory) as player:
        for index, step in enumerate(scenario.steps):
            with reported_as(f"step {index}, {step}"):
                outcomes.append(player.play(step))
    return outcomes


def check_mast(scenario: Scenario, directory: Path, outcomes: list[Outcome]) -> None:
    oracle = Oracle()
    with running(MastWithApiUsers if scenario.api_users else Mast, directory) as player:
        for index, step in enumerate(scenario.steps):
            expected = outcomes[index]
            with reported_as(f"step {index}, {step}"):
                if isinstance(expected, dict):
                    player.receive(oracle.awaited(expected))
                oracle.check(step, expected, player.play(step))


def compare(scenario: Scenario) -> str | None:
    """Describes the first difference, if there is one, and then keeps the brokers' logs and data."""
    directory = Path(tempfile.mkdtemp(prefix="mast-parity-"))
    try:
        check_mast(scenario, directory, record_mosquitto(scenario, directory))
    except Failure as failure:
        return f"{failure}\n  logs and data: {directory}"
    shutil.rmtree(directory)
    return None
