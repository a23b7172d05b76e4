"""A webhook target, an authorization service and a slow link."""

import contextlib
import http.server
import json
import queue
import socket
import socketserver
import threading
import time


class Server(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 128

    def __init__(self, handler):
        super().__init__(("127.0.0.1", 0), handler)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        threading.Thread(target=self.serve_forever, args=(0.1,), daemon=True).start()

    def finish_request(self, request, client_address):
        # Brokers are killed in the middle of requests.
        with contextlib.suppress(OSError, json.JSONDecodeError):
            super().finish_request(request, client_address)

    def close(self):
        self.shutdown()
        self.server_close()


def webhook(receive):
    """`receive` gets the path and envelopes of each request, and returns the status."""

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self):
            envelopes = json.loads(self.rfile.read(int(self.headers["content-length"])))
            self.send_response_only(receive(self.path, envelopes))
            self.send_header("content-length", "0")
            self.end_headers()

    return Server(Handler)


def authorizer(decide):
    """`decide` gets the JSON of each request, and returns whether to allow it."""

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def do_POST(self):
            request = json.loads(self.rfile.read(int(self.headers["content-length"])))
            body = json.dumps({"allow": decide(request)}).encode()
            self.send_response_only(200)
            self.send_header("content-type", "application/json")
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    return Server(Handler)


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
