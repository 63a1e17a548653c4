"""listener.py WORD STOP: counts the bytes that pass this host's network card, and the packets with WORD, until STOP exists."""
import os
import socket
import sys

word, stop = sys.argv[1].encode(), sys.argv[2]
tap = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
tap.setsockopt(socket.SOL_SOCKET, 33, 64 << 20)  # SO_RCVBUFFORCE
tap.bind(("eth0", 0))
tap.settimeout(0.2)
print("listening", flush=True)
seen = hits = 0
while True:
    # A busy link is never silent, so after STOP only the queued packets are read.
    if os.path.exists(stop):
        tap.setblocking(False)
    try:
        packet = tap.recv(1 << 17)
        seen += len(packet)
        hits += word in packet
    except TimeoutError:
        continue
    except BlockingIOError:
        break
print(seen, hits)
