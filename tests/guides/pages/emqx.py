"""docs/migrate-from-emqx.md, with a committed export, and a stand-in for a service at https://auth.example."""

import json
import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import broker
from guide import Guide
from markdown import ROOT
from terminal import run, until

BAD_PASSWORD = 0x86
NOT_AUTHORIZED = 0x87
PUBLISH = "mast pub -V mqttv5 -i sensor -u ann -q 1 -m 21"

GO_REQUEST = ("/login", {"client_id": "sensor", "username": "ann", "token": "ann", "password": "secret"})


class Service(BaseHTTPRequestHandler):
    """Allows exactly the request above."""

    def do_POST(self) -> None:
        request = (self.path, json.loads(self.rfile.read(int(self.headers["content-length"]))))
        if request == GO_REQUEST:
            body = json.dumps({"allow": True, "tenant": "acme"})
        else:
            body = json.dumps({"allow": False})
        self.send_response(200)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())


def follow(guide: Guide) -> None:
    guide.skip("emqx ctl", reason="needs EMQX; the test uses an export written by Mnesia")
    run(f"cp '{ROOT}/tests/fixtures/emqx/default.tar.gz' emqx-export.tar.gz; mkdir etc")
    Path("etc/emqx.conf").write_text('node.name = "emqx@127.0.0.1"\n')
    Path("etc/acl.conf").write_text("{allow, all}.\n")
    guide.run("mast import")
    mast = broker.start(guide.take("mast -c"))
    broker.use_token("imported/data")

    run(f"{PUBLISH} -P ann-pw -t plant/valve")
    run(f"{PUBLISH} -P ann-pw -t forbidden", NOT_AUTHORIZED)
    run(f"{PUBLISH} -P wrong -t allowed", BAD_PASSWORD)
    until("the refused login", lambda: "sensor" in run(guide.inline("mast logins refused")))
    until("the denied publish", lambda: "forbidden" in run(guide.inline("mast rule denied")))
    guide.run("mast pub")
    assert mast.stop() == 0

    _start_service()
    Path("mast.toml").write_text("[tenant.acme]\n" + guide.take("[http_auth]"))
    broker.start("mast -c mast.toml")
    run(f"{PUBLISH} -P secret -t allowed")


def _start_service() -> None:
    run(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout service.key -out service.pem"
        " -subj /CN=auth.example -addext subjectAltName=DNS:auth.example -addext basicConstraints=critical,CA:FALSE"
    )
    run("export SSL_CERT_FILE=$PWD/service.pem")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("service.pem", "service.key")
    server = ThreadingHTTPServer(("auth.example", 443), Service)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
