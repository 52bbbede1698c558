"""A client for `test.Calls` of `grpc_server.py`: arguments are a scenario and the addresses of peers. It prints what each call gives."""

import collections
import os
import queue
import signal
import sys
import threading
import time

import grpc

scenario, *addresses = sys.argv[1:]
# Before the library starts threads, which inherit it: the signal waits until `sigwait` takes it.
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
OPTIONS = [("grpc.max_receive_message_length", -1), ("grpc.enable_http_proxy", 0)]
channels = [grpc.insecure_channel(address, OPTIONS) for address in addresses]


def show(name, call):
    try:
        result = call()
    except grpc.RpcError as error:
        result = f"{error.code().name} {error.details().strip()}"
    print(f"{name}: {result}", flush=True)


def unary(channel, method):
    return channel.unary_unary(f"/test.Calls/{method}")


def server_of(channel):
    _, call = unary(channel, "Echo").with_call(b"x", timeout=30)
    return dict(call.trailing_metadata())["authorization"]


def metadata(channel):
    sent = (("x-note", "plain"), ("x-note-bin", b"\0\xff"))
    message, call = unary(channel, "Echo").with_call(b"hello", metadata=sent)
    return message, all(field in call.initial_metadata() for field in sent)


def chat(channel, *sent):
    """Sends each message only after the response to the last one."""
    messages = queue.Queue()
    responses = channel.stream_stream("/test.Calls/Chat")(iter(messages.get, None), timeout=30)
    heard = []
    for message in sent:
        messages.put(message)
        heard.append(next(responses))
    messages.put(None)
    return b"".join([*heard, *responses])


def cancel(channel):
    call = unary(channel, "Wait").future(b"")
    time.sleep(1)
    call.cancel()
    return call.code().name


def kinds(channel):
    large = os.urandom(4 << 20)
    show("unary", lambda: metadata(channel))
    show("large", lambda: unary(channel, "Echo")(large) == large)
    show("server stream", lambda: len(list(channel.unary_stream("/test.Calls/Count")(b"20"))))
    show("client stream", lambda: channel.stream_unary("/test.Calls/Join")(iter([b"a", large, b"c"])) == b"a" + large + b"c")
    show("both streams", lambda: chat(channel, b"a", b"b", b"c"))
    show("error", lambda: unary(channel, "Fail")(b"NOT_FOUND"))
    show("deadline", lambda: unary(channel, "Wait")(b"", timeout=2))
    show("cancel", lambda: cancel(channel))
    show("servers", lambda: len({server_of(channel) for _ in range(12)}))
    show("blocked", lambda: unary(channel, "Blocked")(b""))
    show("too large", lambda: unary(channel, "Echo")(large * 2))
    show("too large later", lambda: chat(channel, b"a", large, large))
    show("no node", lambda: unary(channel, "Nowhere")(b""))


def streams():
    large = os.urandom(1 << 20)
    print("ready", flush=True)
    show("large", lambda: unary(channels[0], "Echo")(large) == large)
    show("server stream", lambda: len(list(channels[0].unary_stream("/test.Calls/Count")(b"20"))))
    show("end", lambda: chat(channels[0], b"a", b"b", b"c"))


def stream():
    """Says which server sends a stream of five seconds, and how it ends."""
    responses = channels[0].unary_stream("/test.Calls/Count")(b"500")
    print(f"server: {next(responses).decode()}\nready", flush=True)
    show("end", lambda: 1 + len(list(responses)))


def load():
    """Calls at every peer until SIGUSR1, and prints the statuses that have occurred."""
    statuses, done = collections.Counter(), threading.Event()

    def call_until_done(channel):
        while not done.wait(0.005):
            try:
                server_of(channel)
                statuses["OK"] += 1
            except grpc.RpcError as error:
                statuses[f"{error.code().name} {error.details()}"] += 1

    threads = [threading.Thread(target=call_until_done, args=(channel,)) for channel in channels * 2]
    for thread in threads:
        thread.start()
    print("ready", flush=True)
    signal.sigwait([signal.SIGUSR1])
    done.set()
    for thread in threads:
        thread.join()
    print(f"calls: {statuses.total()}\nend: {', '.join(statuses)}", flush=True)


if scenario == "kinds":
    print("ready", flush=True)
    kinds(channels[0])
else:
    {"streams": streams, "stream": stream, "load": load}[scenario]()
