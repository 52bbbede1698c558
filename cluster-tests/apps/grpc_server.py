"""A gRPC server that speaks the standard health protocol: arguments are its address, and with TLS a certificate and its key.

It has the services `shop`, which serves, and `cart`, which does not; SIGUSR1 turns both around. Its service `test.Calls`
has each kind of call, with plain bytes as messages. SIGUSR2 stops it gracefully."""

import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import grpc
from grpc_health.v1 import health, health_pb2, health_pb2_grpc

STATUS = health_pb2.HealthCheckResponse
address, *tls = sys.argv[1:]
serves = {"": True, "shop": True, "cart": False}
health_service = health.HealthServicer()


def tell():
    for service, well in serves.items():
        health_service.set(service, STATUS.SERVING if well else STATUS.NOT_SERVING)


def turn_around():
    for service in ("shop", "cart"):
        serves[service] = not serves[service]
    tell()


def echo(message, context):
    """Returns the message, the metadata `x-note`, and the address of this server."""
    context.send_initial_metadata([(key, value) for key, value in context.invocation_metadata() if key.startswith("x-note")])
    # Over HTTP/1.1, a trailer with this name would be dropped.
    context.set_trailing_metadata([("authorization", address)])
    return message


def fail(message, context):
    """Ends the call with the status that the message names."""
    context.abort(grpc.StatusCode[message.decode()], "as requested: ")


def wait(_message, context):
    """Never responds, and says when the call has ended."""
    print("time left", round(min(context.time_remaining(), 99)), flush=True)
    while context.is_active():
        time.sleep(0.01)
    print("call ended", flush=True)
    return b""


def count(message, _context):
    """Sends the address of this server as often as the message says."""
    for _ in range(int(message)):
        yield address.encode()
        time.sleep(0.01)


CALLS = {
    "Echo": grpc.unary_unary_rpc_method_handler(echo),
    "Fail": grpc.unary_unary_rpc_method_handler(fail),
    "Wait": grpc.unary_unary_rpc_method_handler(wait),
    "Count": grpc.unary_stream_rpc_method_handler(count),
    "Join": grpc.stream_unary_rpc_method_handler(lambda messages, _: b"".join(messages)),
    "Chat": grpc.stream_stream_rpc_method_handler(lambda messages, _: (message.upper() for message in messages)),
}

tell()
# Before the library starts threads, which inherit it: the signal waits until `sigwait` takes it.
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1, signal.SIGUSR2])
handlers = [grpc.method_handlers_generic_handler("test.Calls", CALLS)]
server = grpc.server(ThreadPoolExecutor(max_workers=16), handlers, options=[("grpc.max_receive_message_length", -1)])
health_pb2_grpc.add_HealthServicer_to_server(health_service, server)
if tls:
    certificate, key = (open(file, "rb").read() for file in tls)
    server.add_secure_port(address, grpc.ssl_server_credentials([(key, certificate)]))
else:
    server.add_insecure_port(address)
server.start()
print("ready", flush=True)
while signal.sigwait([signal.SIGUSR1, signal.SIGUSR2]) == signal.SIGUSR1:
    turn_around()
server.stop(grace=30).wait()
