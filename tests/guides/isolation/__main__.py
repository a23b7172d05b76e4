"""Runs in the guide's terminal, with its Python environment. The argument is the seed of all attempts."""

import random
import sys

from . import admins, clients, web_pages
from .fleet import Fleet

draw = random.Random(int(sys.argv[1]))
fleet = Fleet()
accounts = admins.log_in()
# This comes first, because a tenant's diagnostics later show the names that its own clients have tried.
admins.try_reads(draw, accounts)
admins.try_changes(draw, accounts)
web_pages.try_requests(draw, accounts)
fleet.add(admins.create_superuser(draw, draw.choice(accounts)))
clients.try_logins(draw, fleet)
clients.try_topics(draw, fleet)
fleet.check()
