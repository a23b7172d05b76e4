"""docs/postgresql.md, and the setup of docs/device-recipes.md, which builds on it."""

import broker
from guide import Guide
from terminal import run, until


def follow(guide: Guide) -> None:
    _set_up(guide)
    guide.run("connector create")
    guide.run("| psql")
    guide.run("mast pub")
    until("the first row", lambda: _query("SELECT id FROM mqtt_messages"))
    shown = guide.run("SELECT")
    assert _without_time(shown) == _without_time(guide.take("client_id"))
    run(guide.inline("mast connector test"))

    guide.run("connector set")
    assert guide.run("--ddl") == guide.take("CREATE TABLE").strip()
    guide.run("| psql")

    guide.run("connector test")
    run("""mast pub -t sensors/8/temp -m '{"value": 77}' -q 1""")
    until("the converted row", lambda: _query("SELECT id FROM readings WHERE sensor = '8'"))
    assert _query("SELECT sensor FROM readings WHERE celsius = 25") == "8", "the tested row was not rolled back"


def device_recipes(guide: Guide) -> None:
    """The other test replaces the page's variables, so one recipe runs with them here."""
    _set_up(Guide("postgresql"))
    guide.run("export URL")
    guide.run("CREATE TABLE tasmota")
    guide.run("connector create")
    guide.run("mast pub")
    until("the row", lambda: _query("SELECT id FROM tasmota"))
    assert _query("SELECT time, device, watts FROM tasmota") == guide.take("|").strip()
    guide.leave_to("tests/tests/connectors/recipes.rs", "sh", "text")


def create_database(guide: Guide) -> None:
    guide.skip("apt install postgresql", reason="needs the internet; the test creates the package's default cluster")
    run("install -d -o postgres -g postgres /run/postgresql")
    run("pg_createcluster --start $(ls /usr/lib/postgresql | sort -V | tail -n 1) main")
    guide.run("CREATE USER")


def _set_up(guide: Guide) -> None:
    create_database(guide)
    guide.run("mast --data-dir")
    until("readiness", broker.is_ready)
    guide.run("export MAST_TOKEN")


def _query(sql: str) -> str:
    return run(f'psql postgres://mast:secret@127.0.0.1/iot -Atc "{sql}"')


def _without_time(table: str) -> list[str]:
    return [row.partition("|")[2].strip() for row in table.splitlines() if "|" in row]
