"""Generates lists of rules, and predicts their decisions. It is written from docs/rights.md.

A filter stands for the set of its topics, so the predictions share no reasoning about wildcards with the broker.
"""

import itertools
import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cache

from model import matches

# Each user's groups.
USERS = {"ann": ["field"], "bob": ["field"], "cy": []}
LEVELS = ["ann", "bob", "v"]
# No filter names `other`, or has four levels before a `#`. These topics therefore tell any two filters apart.
TOPICS = [
    "/".join([root, *rest])
    for root in ("t", "other")
    for depth in range(4)
    for rest in itertools.product([*USERS, "v", "other"], repeat=depth)
]
SHARE = "$share/"
ACTIONS = {"publish": ("all", "publish"), "subscribe": ("all", "subscribe"), "receive": ("all", "subscribe", "receive")}


@cache
def topics_of(topic_filter: str) -> frozenset[str]:
    return frozenset(topic for topic in TOPICS if matches(topic_filter, topic))


@dataclass(frozen=True)
class Rule:
    effect: str
    action: str = "all"
    topics: tuple[str, ...] = ()
    users: tuple[str, ...] = ()
    groups: tuple[str, ...] = ()

    def applies_to(self, user: str) -> bool:
        is_in_group = not self.groups or any(group in self.groups for group in USERS[user])
        return is_in_group and (not self.users or user in self.users)


@dataclass(frozen=True)
class Entry:
    """One topic of a rule, for one user."""

    allows: bool
    # None if the rule has no topics.
    filter: str | None
    is_for_everyone: bool

    @property
    def topics(self) -> frozenset[str]:
        return topics_of(self.filter or "#")

    def topics_in_group(self, group: str) -> frozenset[str]:
        if not self.filter or not self.filter.startswith(SHARE):
            return frozenset()
        named, _, topic_filter = self.filter.removeprefix(SHARE).partition("/")
        return topics_of(topic_filter or "#") if named in ("#", "+", group) else frozenset()


@dataclass(frozen=True)
class Permissions:
    """What one user may do under a tenant's rules. Whatever they do not allow is denied."""

    rules: Sequence[Rule]
    user: str

    def entries(self, access: str) -> Iterator[Entry]:
        for rule in self.rules:
            if rule.action in ACTIONS[access] and rule.applies_to(self.user):
                for topic in rule.topics or [""]:
                    is_for_everyone = not (rule.users or rule.groups or "%u" in topic)
                    yield Entry(rule.effect == "allow", topic.replace("%u", self.user) or None, is_for_everyone)

    def may(self, access: str, topic: str) -> bool:
        return next((entry.allows for entry in self.entries(access) if topic in entry.topics), False)

    def may_subscribe(self, topic_filter: str) -> bool:
        wanted = topics_of(topic_filter)
        for entry in self.entries("subscribe"):
            if wanted & entry.topics if entry.allows else wanted <= entry.topics:
                return entry.allows
        return False

    def may_join(self, group: str, topic_filter: str) -> bool:
        wanted = topics_of(topic_filter)
        return self.may_subscribe(topic_filter) and self.has_whole(wanted) and not self.is_kept_out(group, wanted)

    def has_whole(self, wanted: frozenset[str]) -> bool:
        """One rule must allow it all. Before that, only a rule for everyone may hide a part, and not after a grant."""
        has_a_part = False
        for entry in self.entries("receive"):
            if wanted <= entry.topics:
                return entry.allows
            if wanted & entry.topics:
                if not entry.allows and (has_a_part or not entry.is_for_everyone):
                    return False
                has_a_part |= entry.allows
        return False

    def is_kept_out(self, group: str, wanted: frozenset[str]) -> bool:
        for entry in self.entries("subscribe"):
            named = entry.topics_in_group(group)
            if entry.allows and (entry.filter is None or wanted <= named):
                return False
            if not entry.allows and wanted & named:
                return True
        return False


def draw_filter(draw: random.Random, levels: Sequence[str] = LEVELS) -> str:
    inner = draw.choices([*levels, "+"], k=draw.choice([0, 1, 1, 1, 2]))
    return "/".join(["t", *inner, *draw.choice([["#"], ["#"], []])])


def draw_rule(draw: random.Random, groups: Sequence[str]) -> Rule:
    levels = [*LEVELS, "%u", "%u"]
    if draw.random() < 0.3:
        named = f"{draw.choice([*groups, '+', '%u'])}/{draw.choice(['#', '#', draw_filter(draw, levels)])}"
        topics = [SHARE + draw.choice([named, named, named, "#"])]
        action = draw.choice(["all", "all", "subscribe", "publish"])
    else:
        topics = sorted({draw_filter(draw, levels) for _ in range(draw.choice([1, 1, 1, 1, 2, 2, 0]))})
        action = draw.choice(["all", "all", "subscribe", "receive", "publish"])
    condition = draw.choice([{}, {}, {"users": (draw.choice(list(USERS)),)}, {"groups": ("field",)}])
    return Rule(draw.choice(["allow", "deny"]), action, tuple(topics), **condition)


def draw_rules(draw: random.Random, groups: Sequence[str]) -> list[Rule]:
    """Most lists end with a wide grant, so that their earlier rules decide the joins."""
    last = draw.choice([[], [Rule("allow")], [Rule("allow", topics=("t/#",))], [Rule("allow", topics=("#",))]])
    rules = [draw_rule(draw, groups) for _ in range(draw.randint(1, 5))]
    if draw.random() < 0.4:
        hidden = f"t/{draw.choice(LEVELS)}/{draw.choice(['#', '+', 'v'])}"
        rules.insert(draw.randint(0, len(rules)), Rule("deny", "receive", (hidden,)))
    return rules + last
