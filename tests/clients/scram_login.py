"""Prints the client's SCRAM-SHA-256 messages, reading the server's from stdin. Fails if the server's proof is wrong."""

import sys

from scramp import ScramClient

client = ScramClient(["SCRAM-SHA-256"], sys.argv[1], sys.argv[2])
print(client.get_client_first(), flush=True)
client.set_server_first(input())
print(client.get_client_final(), flush=True)
client.set_server_final(input())
