"""docs/backup.md, on a packaged single node, and docs/restore-online.md."""

import stat
from pathlib import Path

import broker
from broker import AS_MAST
from guide import Guide
from terminal import run, until

ANN = "-u ann -P secret"
S3_TESTS = "tests/tests/operations/s3_backups.rs runs it"
SCHEDULED = Path("/var/backups/mast")


def follow(guide: Guide) -> None:
    broker.install_package()
    _take_backups(guide)
    scheduled = _schedule(guide)
    guide.skip('dir = "s3://', "mast backup s3://", "--tenant", reason=S3_TESTS)

    restore = f"{AS_MAST} {guide.take('mast restore')}"
    run("chown mast mast.backup")
    assert "--force" in run(f"{restore} 2>&1", 1)
    run(f"{restore} --force")
    _expect_restored()

    for file in ["acme.backup", "stopped.backup", scheduled]:
        run(f"find /var/lib/mast -mindepth 1 -delete; cp {file} mast.backup")
        run(restore)
        _expect_restored()
    guide.skip("production --check", "production -c", reason=S3_TESTS)


def restore_online(guide: Guide) -> None:
    broker.start("mast --data-dir data")
    broker.use_token("data")
    run("mast tenant create acme; echo secret | mast user create -t acme ann")
    broker.store_messages(ANN)
    run("mast backup whole.backup")
    guide.run("mast backup")
    restore = guide.take("--online")
    report = guide.take("restored the tenant").partition(":")[0]

    def undo_a_mistake() -> None:
        run(f"mast pub {ANN} -t plant/state -m mistake -q 1 -r")
        assert report in run(restore)
        broker.expect_messages(ANN)

    undo_a_mistake()
    run("rm acme.backup")
    for step in ["spare.toml", "mast restore whole.backup", "mast backup acme.backup"]:
        guide.run(step)
    undo_a_mistake()


def _take_backups(guide: Guide) -> None:
    mast = broker.start_service()
    broker.use_token("/var/lib/mast")
    run("mast tenant create acme; echo secret | mast user create -t acme ann")
    broker.store_messages(ANN)
    assert "tenants: 2" in guide.run("mast backup")
    assert stat.S_IMODE(Path("mast.backup").stat().st_mode) == 0o600
    assert "tenants: 1" in guide.run("--tenant")
    assert mast.stop() == 0
    guide.run("--check")
    run("chown mast .")
    run(f"{AS_MAST} {guide.take('--data-dir')}")


def _schedule(guide: Guide) -> Path:
    run(f"install -d -o mast {SCHEDULED}")
    broker.configure(guide.take("[backup]"))
    mast = broker.start_service()
    until("the first backup", lambda: list(SCHEDULED.glob("mast-*.backup")))
    [file] = SCHEDULED.glob("mast-*.backup")
    until("its listing", lambda: file.name in run(guide.inline("mast backups")))
    # The restore must undo this.
    run(f"mast pub {ANN} -t plant/state -m 'after the backups' -q 1 -r")
    assert mast.stop() == 0
    return file


def _expect_restored() -> None:
    mast = broker.start_service()
    broker.expect_messages(ANN)
    assert mast.stop() == 0
