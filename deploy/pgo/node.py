"""The application behind the peers of the training. Usage: node.py PORT...

A path has the form /KIND/SIZE/NAME. The kind selects the form of the response, and its body has up to SIZE bytes.
"""

import asyncio
import random
import signal
import sys
from pathlib import Path

# Text that compresses as real pages do.
TEXT = (Path(__file__).parents[2] / "docs/reference/settings.md").read_bytes() * 32

USUAL_FIELDS = b"Server: training\r\nDate: Tue, 05 May 2026 09:30:00 GMT\r\n"
HEADS = {
    b"json": b"200 OK\r\nContent-Type: application/json\r\n",
    b"html": b"200 OK\r\nContent-Type: text/html; charset=utf-8\r\nConnection: keep-alive\r\nCache-Control: no-cache\r\n"
    b'ETag: "5e1f-77"\r\nVary: Origin\r\nSet-Cookie: basket=81d2; HttpOnly\r\nX-Frame-Options: DENY\r\n',
    b"image": b"200 OK\r\nContent-Type: image/png\r\nAccept-Ranges: bytes\r\nConnection: keep-alive\r\n",
    b"moved": b"302 Found\r\nLocation: /html/900/start\r\n",
    b"missing": b"404 Not Found\r\nContent-Type: text/plain\r\n",
    b"stream": b"200 OK\r\nContent-Type: text/plain\r\n",
    b"grpc": b"200 OK\r\nContent-Type: application/grpc\r\n",
}
# The kinds whose bodies have chunks, with their trailers.
TRAILERS = {b"stream": b"", b"grpc": b"grpc-status: 0\r\n"}


def build_response(path: bytes, is_last: bool) -> bytes:
    kind, size = path.split(b"/")[1:3]
    body = TEXT[: random.randint(int(size) // 4, int(size))]
    head = b"HTTP/1.1 " + HEADS[kind] + USUAL_FIELDS
    if is_last:
        head += b"Connection: close\r\n"

    if kind in TRAILERS:
        return b"%sTransfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n%s\r\n" % (head, len(body), body, TRAILERS[kind])
    return b"%sContent-Length: %d\r\n\r\n%s" % (head, len(body), body)


async def discard_body(reader: asyncio.StreamReader, head: bytes) -> None:
    _, has_length, rest = head.partition(b"\r\ncontent-length:")
    if has_length:
        await reader.readexactly(int(rest.split()[0]))
    elif b"\r\ntransfer-encoding:" in head:
        while size := int(await reader.readline(), 16):
            await reader.readexactly(size + 2)
        await reader.readline()


async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    is_last = False
    try:
        while not is_last:
            head = (await reader.readuntil(b"\r\n\r\n")).lower()
            await discard_body(reader, head)

            method, path, _ = head.split(b" ", 2)
            is_last = b"\r\nconnection: close" in head
            # As an exit, it is also the server at the other end of the tunnel.
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n" if method == b"connect" else build_response(path, is_last))
            await writer.drain()
    except (asyncio.IncompleteReadError, ConnectionError):
        pass
    finally:
        writer.close()


async def main() -> None:
    stopped = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopped.set)
    for port in sys.argv[1:]:
        await asyncio.start_server(serve, "127.0.0.1", int(port), backlog=1024)

    print("ready", flush=True)
    await stopped.wait()


if __name__ == "__main__":
    asyncio.run(main())
