"""docs/migrate-from-mosquitto.md: moves with downtime, rolls back, and moves again through a bridge."""

import socket
from pathlib import Path

import broker
from guide import Guide
from terminal import Process, run, until

CONFIG = Path("/etc/mosquitto/mosquitto.conf")
# Debian's defaults, and a listener with passwords and an ACL.
SETTINGS = """\
pid_file /run/mosquitto/mosquitto.pid
persistence true
persistence_location /var/lib/mosquitto/
log_dest file /var/log/mosquitto/mosquitto.log
include_dir /etc/mosquitto/conf.d
listener 1883 127.0.0.2
password_file /etc/mosquitto/passwd
acl_file /etc/mosquitto/acl
"""
NEEDS_DECISION = 3
OLD = "-h 127.0.0.2 -u ann -P secret"
NEW = "-h edge-1.example -u ann -P secret"


def follow(guide: Guide) -> None:
    broker.install_package()
    run("install -d -o mosquitto /{run,var/lib,var/log}/mosquitto /etc/mosquitto/conf.d")
    run("mosquitto_passwd -c -b /etc/mosquitto/passwd ann secret; chown mosquitto /etc/mosquitto/passwd")
    Path("/etc/mosquitto/acl").write_text("user ann\ntopic plant/#\n")
    CONFIG.write_text(SETTINGS)
    _move_with_downtime(guide)

    mosquitto = _start_mosquitto()
    broker.expect_messages(OLD)
    _move_without_downtime(guide, mosquitto)


def _move_with_downtime(guide: Guide) -> None:
    mosquitto = _start_mosquitto()
    broker.store_messages(OLD)
    assert "Mosquitto is running" in guide.run("--dry-run", NEEDS_DECISION)

    guide.skip("systemctl stop mosquitto", reason="needs systemd; the test sends SIGTERM")
    assert mosquitto.stop() == 0
    guide.run("mast import")
    guide.run("chown")
    mast = broker.start(guide.take("runuser"))
    assert run(f"mast sub {OLD} -t plant/state -C 1") == "running"
    run("mast pub -h 127.0.0.2 -t plant/state -m anonymous", broker.NOT_AUTHORIZED)
    mast.stop()

    guide.run("/etc/mast/mast.toml")
    mast = broker.start_service()
    broker.expect_messages(OLD)
    assert mast.stop() == 0

    guide.run("mast backup")
    run("mast restore mosquitto.backup --check")


def _move_without_downtime(guide: Guide, mosquitto: Process) -> None:
    copy = SETTINGS.replace("persistence true", guide.inline("persistence false"))
    Path("copy.conf").write_text(copy.replace("127.0.0.2", "127.0.0.1"))
    run("mast import mosquitto copy.conf --out imported")
    broker.start("mast -c imported/mast.toml")
    broker.use_token("imported/data")
    run(f"{guide.take('user create')} {guide.inline('--superuser')}")

    CONFIG.write_text(SETTINGS + guide.take("connection mast"))
    assert mosquitto.stop() == 0
    mosquitto = _start_mosquitto()
    assert run(f"mast sub {NEW} -t plant/state -C 1") == "running"
    until("the bridge's subscription", lambda: "#" in run("mast session subscriptions mosquitto"))
    run(f"mast pub {NEW} -t plant/alarm -m moved -q 1")
    Process(f"mosquitto_sub {OLD} -c -i panel -t plant/alarm -q 1").expect("moved")

    assert mosquitto.stop() == 0
    run(guide.inline("mast user delete"))
    if "mosquitto" in run("mast session find"):
        run(guide.inline("mast session delete"))
    assert "mosquitto" not in run("mast user list; mast session find")


def _start_mosquitto() -> Process:
    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.2", 1883)) == 0

    process = Process(f"mosquitto -c {CONFIG}")
    process.until("Mosquitto's listener", is_listening)
    return process
