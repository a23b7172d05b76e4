"""A webhook target, an authorization service and a slow link."""

import contextlib
import json
import queue
import socket
import socketserver
import threading
import time
from collections.abc import Callable
from http import HTTPStatus
from typing import Any


class Server(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 128

    def __init__(self, handler):
        super().__init__(("127.0.0.1", 0), handler)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        """Sleeps between connections, where `serve_forever` would poll. `close` ends it with an error."""
        with self.socket, contextlib.suppress(OSError):
            while True:
                self.process_request(*self.get_request())

    def finish_request(self, request, client_address):
        # Brokers are killed in the middle of requests.
        with contextlib.suppress(OSError, json.JSONDecodeError):
            super().finish_request(request, client_address)

    def close(self):
        self.socket.shutdown(socket.SHUT_RDWR)


def json_service(respond: Callable[[str, Any], tuple[int, str]]) -> Server:
    """`respond` gets the path and JSON of each POST, and returns a status and a body.

    A run makes thousands of requests, for which the header parser of `http.server` is too slow.
    """

    class Handler(socketserver.StreamRequestHandler):
        disable_nagle_algorithm = True

        def handle(self) -> None:
            while (request := self.rfile.readline()).startswith(b"POST ") and request.endswith(b" HTTP/1.1\r\n"):
                length = 0
                while header := self.rfile.readline().strip():
                    name, _, value = header.partition(b":")
                    if name.lower() == b"content-length":
                        length = int(value)
                status, body = respond(request.split()[1].decode(), json.loads(self.rfile.read(length)))
                headers = f"content-type: application/json\r\ncontent-length: {len(body)}\r\n"
                self.wfile.write(f"HTTP/1.1 {status} {HTTPStatus(status).phrase}\r\n{headers}\r\n{body}".encode())

    return Server(Handler)


def webhook(receive):
    """`receive` gets the path and envelopes of each request, and returns the status."""
    return json_service(lambda path, envelopes: (receive(path, envelopes), ""))


def authorizer(decide):
    """`decide` gets the JSON of each request, and returns whether to allow it."""
    return json_service(lambda _, request: (200, json.dumps({"allow": decide(request)})))


def forward(source, sink, delay):
    in_transit = queue.Queue(1024)

    def write():
        with contextlib.suppress(OSError):
            for due, data in iter(in_transit.get, None):
                time.sleep(max(0, due - time.monotonic()))
                sink.sendall(data)
            sink.shutdown(socket.SHUT_RDWR)

    sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    writer = threading.Thread(target=write, daemon=True)
    writer.start()
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            in_transit.put((time.monotonic() + delay, data))
    in_transit.put(None)
    writer.join()


def slow_link(target, delay):
    """Forwards connections to `target`, `delay` seconds late in each direction."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            with socket.create_connection(target) as upstream:
                threading.Thread(target=forward, args=(upstream, self.request, delay), daemon=True).start()
                forward(self.request, upstream, delay)

    return Server(Handler)
