"""A long-lived client that keeps calling and watching when a master fails.

    scale.py MASTERS SERVICE

Scales SERVICE to each replica count on standard input, and prints its replica count after every change by any client.
Exits at the end of the input. See deploy.py for MASTERS, the variables, and the settings of the connection.
"""

import os
import sys
import threading
import time

import grpc
from deploy import connect, once
from skein.v1 import service_pb2 as api
from skein.v1.service_pb2_grpc import ServiceServiceStub


def show(service: api.Service) -> None:
    print(service.spec.name, service.spec.replicated.replicas, flush=True)


def watch(services: ServiceServiceStub, name: str) -> None:
    """Show each change once. A watch that closes is resumed after the last revision, on any master."""
    revision = 0
    while True:
        try:
            for message in services.WatchServices(api.WatchServicesRequest(service=name, after_revision=revision)):
                if message.HasField("snapshot"):
                    show(message.snapshot)
                for change in message.changes.changes:
                    show(change.service)
                revision = message.synced.revision or message.changes.revision or message.bookmark.revision or revision
        except grpc.RpcError as error:
            print(f"the watch closed: {error.details()}", file=sys.stderr, flush=True)
            if error.code() is grpc.StatusCode.OUT_OF_RANGE:
                revision = 0
            elif error.code() not in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.ABORTED):
                # sys.exit would stop only this thread.
                os._exit(1)
        time.sleep(0.5)


def main(masters: str, name: str) -> None:
    services = connect(masters)
    threading.Thread(target=watch, args=(services, name), daemon=True).start()
    for line in sys.stdin:
        once(services.ScaleService, api.ScaleServiceRequest(service=name, replicas=int(line)))


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(*sys.argv[1:])
