"""The oracle for enrollment that applies after every crash and restore."""

from waiting import require
from world import TENANT, World


def check_enrolled(world: World, edge: int) -> None:
    """Each device that got its CONNACK has its user, and no refused one has."""
    for serial, has_user in world.tenant.serials.items():
        status, user = world.deployment.call("GET", f"{TENANT}/users/{serial}", edge=edge)
        require(status == (200 if has_user else 404), "enrollment", f"{serial} has the status {status}: {user}")
