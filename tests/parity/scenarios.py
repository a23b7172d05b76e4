"""Composes episodes into seeded and named scenarios."""

from collections.abc import Iterator
from random import Random

from credentials import first_password, new_password, other_user, replaced_user
from steps import Compare, Connect, Pause, Publish, Resume, Scenario, Subscribe
from traffic import fleet, reconnects, retained_replay, start_up_burst


def seeded(seed: int) -> Scenario:
    random = Random(seed)
    device = Connect("lamp", random.choice([4, 5]), persistent=random.random() < 0.7, user="ann", password="secret")
    episodes = [
        random.choice([start_up_burst, retained_replay])(random, "home"),
        random.choice([reconnects, fleet])(random, "plant"),
        random.choice([first_password, replaced_user, new_password, other_user])(device, random.random() < 0.25),
    ]
    random.shuffle(episodes)
    return Scenario(f"seed {seed}", [step for episode in episodes for step in episode], random.random() < 0.3)


def named() -> Iterator[Scenario]:
    yield Scenario(
        "start-up-burst",
        [
            Connect("hub"),
            Subscribe("hub", "home/#", 0),
            Connect("bridge"),
            Pause("hub"),
            Publish("bridge", "home/list/{}", 0, count=2, size=600_000, retain=True),
            Publish("bridge", "home/config/{}", 0, count=800, size=700, retain=True),
            Publish("bridge", "home/state/{}", 0, count=100, size=150),
            Publish("bridge", "home/online", 0, retain=True),
            Resume("hub", after_seconds=2),
            Compare(),
        ],
    )
    resuming = Connect("lamp", 4, persistent=True, user="ann", password="secret")
    clean = Connect("lamp", 5, user="ann", password="secret")
    for name, episode in [("first-password", first_password), ("replaced-user", replaced_user)]:
        yield Scenario(name, list(episode(resuming, restart=False)))
        yield Scenario(f"{name}-api", list(episode(resuming, restart=False)), api_users=True)
        yield Scenario(f"{name}-clean-after-restart", list(episode(clean, restart=True)))
    yield Scenario("other-user", list(other_user(resuming, restart=False)))
