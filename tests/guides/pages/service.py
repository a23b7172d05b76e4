"""docs/operations.md, docs/storage.md and docs/upgrade.md, on a packaged single node."""

import signal
from pathlib import Path

import broker
from broker import AS_MAST
from guide import Guide
from terminal import Process, run

INVALID_CONFIGURATION = 78
SERVER_SHUTTING_DOWN = 0x8B


def operations(guide: Guide) -> None:
    broker.install_package()
    mast = broker.start_service()
    assert mast.stop() == 0
    broker.configure("mqtt.session_expiry_max = '30d'")
    run(f"{AS_MAST} {guide.take('config check')}")
    settings = run(f"{AS_MAST} {guide.take('config show')}").splitlines()
    assert any("session_expiry_max" in line and str(broker.CONFIG) in line for line in settings)
    report = run(f"{AS_MAST} {guide.take('mast doctor')}")
    assert "/var/lib/mast/store" in report, "the doctor did not check the service's store"

    mast = broker.start_service()
    broker.use_token("/var/lib/mast")
    run("echo secret | mast user create ann")
    subscriber = Process("stdbuf -oL mosquitto_sub -V 5 -d -t news -u ann -P secret")
    subscriber.expect("SUBACK")
    reload = guide.inline("mast reload")
    broker.configure(guide.inline("auth.allow_anonymous"))
    run(reload)
    run("mast pub -t news -m anonymous", broker.NOT_AUTHORIZED)
    broker.CONFIG.write_text("auth.allow_anonymous = true\nmisspelt = 1")
    run(reload, INVALID_CONFIGURATION)
    mast.send(signal.SIGHUP)
    mast.expect("misspelt")
    run("mast pub -t news -m anonymous", broker.NOT_AUTHORIZED)
    run("mast pub -u ann -P secret -t news -m 'still connected' -q 1")
    subscriber.expect("still connected")

    assert mast.stop(signal.SIGTERM) == 0
    subscriber.expect(f"DISCONNECT ({SERVER_SHUTTING_DOWN})")


def storage(guide: Guide) -> None:
    """The page's placeholders DIR and NEW serve as directory names."""
    mast = broker.start("mast --data-dir DIR")
    broker.use_token("DIR")
    broker.store_messages()
    assert "panel" in run(guide.inline("mast session find"))
    assert mast.stop() == 0

    refusal = guide.take("belongs to a single node").splitlines()[0]
    assert refusal in run(f"{guide.inline('mast --data-dir DIR')} 2>&1", INVALID_CONFIGURATION)
    guide.run("mast cluster forget")
    assert not Path("DIR/store").exists()
    run("mv DIR/forgotten/*/* DIR")

    Path("DIR/store/state.redb").write_text("damaged")
    assert "state.redb" in run("mast --data-dir DIR 2>&1", 1)
    assert "state.redb" in guide.run("mast doctor", 1)
    checksums = "find DIR -type f -exec cksum {} + | sort"
    before = run(checksums)
    assert "lost:" not in guide.run("mast salvage"), "the journal still has every record"
    assert run(checksums) == before

    flash_card = ["[store]", guide.inline("checkpoint_interval ="), guide.inline("durability =")]
    Path("mast.toml").write_text("\n".join(flash_card))
    mast = broker.start("mast --data-dir NEW -c mast.toml")
    broker.expect_messages()
    assert mast.stop() == 0

    Path("mast.toml").write_text(guide.take("on_damage"))
    broker.start("mast --data-dir DIR -c mast.toml")
    broker.expect_messages()
    assert Path(f"DIR/{guide.inline('store.damaged/')}").is_file()


def upgrade(guide: Guide) -> None:
    """One binary plays both versions. tests/tests/compatibility opens the data of earlier releases."""
    broker.install_package()
    mast = broker.start_service()
    broker.store_messages()
    run(guide.inline("mast config check"))
    assert mast.stop() == 0
    run("cp -a /var/lib/mast copy")

    mast = broker.start_service()
    broker.expect_messages()
    run("mast pub -t plant/state -m upgraded -q 1 -r")
    guide.skip("connector unlock", "connector lock", reason="needs the connectors of an earlier release")
    assert mast.stop() == 0

    run("find /var/lib/mast -mindepth 1 -delete; cp -a copy/. /var/lib/mast")
    broker.start_service()
    broker.expect_messages()
