"""Runs the commands of docs/install.md, as they are written, in the emulated machine."""

import re
from pathlib import Path

from chart import ROOT
from guest import Guest
from processes import expect

COMPOSE_FILE = "shell/deploy/compose/compose.yaml"
LOGIN = "-u ann -P secret"


def printed_token(output: str) -> str:
    tokens: list[str] = re.findall(r"mast_\S+", output)
    expect(bool(tokens), f"no token in {output!r}")
    return tokens[0]


def expect_delivery(guest: Guest, login: str, subscriber_port: int = 1883) -> None:
    subscriber = f"mast sub -p {subscriber_port} {login} -c -i device -q 1 -t greeting"
    guest.wait_for(f"{subscriber} -E")
    guest.run(f"mast pub {login} -q 1 -t greeting -m hello")
    expect(guest.run(f"{subscriber} -C 1").strip() == "hello", "the message did not arrive")


def check_install_guide(guest: Guest, release: Path, _previous: Path) -> None:
    page = (ROOT / "docs/install.md").read_text().replace("\\\n", "")
    package, container, compose = re.findall(r"^```sh\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    for file in [*release.glob("*_amd64.deb"), *release.glob("*-image-x86_64.tar")]:
        guest.copy(file, file.name)
    guest.run(f"mkdir -p {Path(COMPOSE_FILE).parent}")
    guest.copy(ROOT / COMPOSE_FILE, COMPOSE_FILE)

    guest.run(package)
    expect_delivery(guest, login="")
    guest.run("systemctl stop mast; systemctl start docker")

    load, start, reset_token, create_user = container.splitlines()
    guest.run(load)
    guest.run(start)
    guest.wait_for("docker exec mast mast health")
    create_user = create_user.replace("=TOKEN", "={token}")
    guest.run(create_user.format(token=printed_token(guest.run(reset_token))))
    expect_delivery(guest, LOGIN)
    guest.run("docker rm -f mast")

    token = printed_token(guest.run(compose))
    guest.run(create_user.format(token=token).replace(" mast mast ", " mast-edge1-1 mast "))
    expect_delivery(guest, LOGIN, subscriber_port=1884)
