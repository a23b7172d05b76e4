"""The shared connector `all` and its target. It always selects the neighbour, and the tenant by name or by plan."""

import time

from counterparts import webhook
from markers import number_of
from membership import SHARED_FILTER
from model import matches
from retention import EXPIRY_MS, beyond_max_age, older_than
from waiting import require, wait_while

IN_TENANT = "/tenants/acme/connectors/@all"


class Sharing:
    def __init__(self, world) -> None:
        self.world = world
        self.target = webhook(self.on_request)
        # It tells the connector from deleted ones. None while there is no connector.
        self.path: str | None = None
        self.is_up = True
        # How it selects the tenant: "name", "plan" or "none".
        self.by = "none"

    def close(self) -> None:
        self.target.close()

    def on_request(self, path: str, envelopes: list[dict]) -> int:
        world = self.world
        with world:
            if path != self.path:
                return 503
            tenants = {each["tenant"] for each in envelopes}
            require(tenants in ({"acme"}, {"default"}), "foreign", f"one request has the tenants {tenants}")
            contents = [(each["topic"], each["payload"]) for each in envelopes]
            if tenants == {"default"}:
                is_own = all(number_of(payload) is None for _, payload in contents)
                require(is_own, "foreign", f"the neighbour is named for {contents[:3]}")
                contents = []
            # A target that refuses a request has still seen its messages.
            messages = [world.identify(*each, "@all") for each in contents if not world.is_deletion(*each)]
            if not self.is_up:
                return 503
            for message in messages:
                # In a cluster, nothing says when a QoS 0 message takes effect.
                if message.qos or world.topology == "node":
                    world.tenant.membership.accept(message)
        return 200

    def interrupt(self) -> None:
        if self.path:
            self.world.tenant.membership.interruptions.append(next(self.world.numbers))

    def follow_selector(self) -> None:
        """No step both publishes and changes whether the tenant is selected."""
        tenant = self.world.tenant
        is_selected = self.by == "name" or (self.by == "plan" and tenant.plan_limits is not None)
        if is_selected and not tenant.membership.is_selected:
            tenant.membership.join(next(self.world.numbers))
        elif tenant.membership.is_selected and not is_selected:
            tenant.membership.leave(next(self.world.numbers))

    def missing(self) -> str | None:
        tenant = self.world.tenant
        now = time.time() * 1000
        with self.world.lock:
            if self.world.violation:
                raise self.world.violation
            matching = (each for each in tenant.messages.values() if matches(SHARED_FILTER, each.topic))
            waiting = tenant.membership.missing(matching)
        aged = set(older_than((each for each in waiting if each.expires), EXPIRY_MS, now))
        aged.update(beyond_max_age(waiting, now) if tenant.has_max_age else [])
        missing = [each for each in waiting if each not in aged]
        return f"the shared connector lacks {len(missing)}, first {missing[:3]}" if missing else None

    def settle(self) -> None:
        """While the target is up, waits for every owed message, and until a tenant that is not selected has left."""
        world = self.world
        if not self.path:
            return
        with world:
            self.follow_selector()
        if not self.is_up:
            return
        wait_while("lost", self.missing)
        if not world.tenant.membership.is_selected:
            wait_while("stalled", lambda: world.deployment.call("GET", IN_TENANT)[0] != 404 and "acme has not left")
