"""Runs release files in an emulated machine. Start it through guest.sh, which creates the machine."""

import json
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import processes
from chart import ROOT
from guest import Guest
from guest_guide import check_install_guide
from guest_pods import check_pods
from guest_queue import Queue
from processes import CheckError, expect, run

DEB = "mast_*_amd64.deb"
IMAGE = "mast-*-image-x86_64.tar"


def find(release: Path, pattern: str) -> Path:
    found = list(release.glob(pattern))
    expect(len(found) == 1, f"{release} must have one {pattern}")
    return found[0]


def check_systemd(guest: Guest, release: Path, previous: Path) -> None:
    """The deb, an upgrade and a power cut. A broker that does not sync shows that the cut loses unsynced data."""
    guest.copy(find(previous, DEB), "previous.deb")
    guest.copy(find(release, DEB), "current.deb")
    guest.run("""
        dpkg -i previous.deb
        mast passwd -b -c /etc/mast/passwd ann secret
        chown mast /etc/mast/passwd
        printf '[auth]\npassword_file = "/etc/mast/passwd"\n' >>/etc/mast/mast.toml
        systemctl enable --now mast""")
    queue = Queue(guest.directory, 1883)
    process = guest.run("systemctl show -p MainPID mast")
    with queue.publishing():
        guest.run("dpkg --force-confold -i current.deb")
    expect(queue.lost() == 0, "the upgrade lost messages")
    expect(guest.run("systemctl show -p MainPID mast") != process, "the upgrade did not restart the service")

    start_control = """systemd-run -E MAST__STORE__DURABILITY=stored -E MAST__ADMIN__BIND=127.0.0.1:18084 \
        -E MAST__LISTENER__MQTT__BIND=0.0.0.0 -E MAST__LISTENER__MQTT__PORT=1884 mast --data-dir /control"""
    guest.run(start_control)
    control = Queue(guest.directory, 1884)
    guest.run("sync")
    with queue.publishing(), control.publishing():
        guest.cut_power()
    guest.boot()
    guest.run(start_control)
    expect(queue.lost() == 0, "the power cut lost messages")
    expect(control.lost() > 0, "the power cut lost no unsynced data, so it proves nothing")


def load_image(guest: Guest, release: Path) -> str:
    guest.copy(find(release, IMAGE), "image.tar")
    return guest.run("systemctl enable --now docker; docker load -q -i image.tar").split()[-1]


def check_power_cut(guest: Guest, container: str) -> str:
    """Creates a user through `container`, and cuts the power under load. Returns a command that runs mast there."""
    token = json.loads(guest.run(f"docker exec {container} mast token reset --json"))["token"]
    mast = f"docker exec -i -e MAST_TOKEN={token} {container} mast"
    guest.run(f"echo secret | {mast} user create ann; sync")
    queue = Queue(guest.directory, 1883)
    with queue.publishing():
        guest.cut_power()
    guest.boot()
    expect(queue.lost() == 0, "the power cut lost messages")
    return mast


def check_docker(guest: Guest, release: Path, _previous: Path) -> None:
    guest.run(f"""docker run -d --name mast --restart unless-stopped --read-only -v mast:/var/lib/mast -p 1883:1883 \
        -e MAST__AUTH__ALLOW_ANONYMOUS=false -e MAST__ADMIN__BIND=0.0.0.0:18083 {load_image(guest, release)}""")
    guest.wait_for("docker ps -q -f health=healthy | grep .")
    check_power_cut(guest, "mast")


def check_compose(guest: Guest, release: Path, _previous: Path) -> None:
    guest.copy(ROOT / "shell/deploy/compose/compose.yaml", "compose.yaml")
    image = load_image(guest, release)
    token = f"$(docker run --rm {image} cluster init --print core1 core2 core3)"
    guest.run(f"MAST_IMAGE={image} MAST_CLUSTER_SECRET={token} docker compose up --wait")
    mast = check_power_cut(guest, "mast-edge1-1")
    guest.wait_for("[ $(docker ps -q -f health=healthy | wc -l) = 5 ]")
    guest.run(f"{mast} cluster verify")


def check_chart(guest: Guest, release: Path, previous: Path) -> None:
    check_pods(guest, {"previous": find(previous, IMAGE), "current": find(release, IMAGE)})


CHECKS = {
    "guide": check_install_guide,
    "systemd": check_systemd,
    "docker": check_docker,
    "compose": check_compose,
    "pods": check_chart,
}


def main() -> int:
    # Unwind on SIGTERM too, so that the machine is stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    cache, release, previous = map(Path, sys.argv[1:4])
    names = sys.argv[4:] or list(CHECKS)
    if not set(names) <= set(CHECKS):
        sys.exit(f"unknown check: expected {', '.join(CHECKS)}")
    # Emulation is slow.
    processes.TIMEOUT_SECONDS = 3600
    run("ip", "link", "set", "lo", "up")
    for name in names:
        print(name, flush=True)
        guest = Guest(cache, Path(tempfile.mkdtemp(prefix="mast-guest-")))
        try:
            # The other checks have clients outside the machine, which need it to keep real time.
            guest.boot(counts_instructions=name == "guide")
            CHECKS[name](guest, release, previous)
        except (CheckError, subprocess.TimeoutExpired) as error:
            print(f"guest check failed: {error}\nThe disk and logs are in {guest.directory}", file=sys.stderr)
            return 1
        finally:
            guest.cut_power()
        shutil.rmtree(guest.directory)
    print("passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
