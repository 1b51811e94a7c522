"""Deploy an image, wait for the service to become healthy, and roll back if it does not.

    deploy.py MASTERS SERVICE IMAGE [SECONDS]

MASTERS are the API addresses of all masters: 10.0.0.1:7070,10.0.0.2:7070,10.0.0.3:7070.
A secured cluster requires two variables: SKEIN_CA is a file that contains the output of `skein cluster ca`, and
SKEIN_TOKEN comes from `skein token create`. Without SKEIN_CA, the client connects in plain text.
Exit codes: 0 if the image is deployed; 1 if it is not, and an update is rolled back; 2 if the change was rejected.
A service that does not exist is created.
"""

import os
import pathlib
import sys
import time
import uuid

import grpc
from google.protobuf import field_mask_pb2
from google.rpc import error_details_pb2
from grpc_status import rpc_status
from skein.v1 import service_pb2 as api
from skein.v1 import service_pb2_grpc

SERVICE_CONFIG = pathlib.Path(__file__).with_name("service-config.json").read_text()
MASTER_NAME = "api.skein"
# In seconds. Long enough for keepalive to close a dead connection, and for the retry on another master.
CALL_TIMEOUT = 30


def connect(masters):
    target = "ipv4:" + masters
    options = [
        ("grpc.service_config", SERVICE_CONFIG),
        # Every master has this name in its certificate. Without it, gRPC would send the address list as the authority,
        # which masters of the first release reject.
        ("grpc.default_authority", MASTER_NAME),
        ("grpc.ssl_target_name_override", MASTER_NAME),
        # A master that loses power does not close its connections. Only an unacknowledged ping reveals it.
        ("grpc.keepalive_time_ms", 10_000),
        ("grpc.keepalive_timeout_ms", 5_000),
        ("grpc.keepalive_permit_without_calls", 1),
        # By default, gRPC waits a minute for the acknowledgment, and throttles the pings of an idle watch.
        ("grpc.http2.ping_timeout_ms", 5_000),
        ("grpc.http2.max_pings_without_data", 0),
    ]
    if ca := os.environ.get("SKEIN_CA"):
        credentials = grpc.composite_channel_credentials(
            grpc.ssl_channel_credentials(pathlib.Path(ca).read_bytes()),
            grpc.access_token_call_credentials(os.environ.get("SKEIN_TOKEN", "")),
        )
        channel = grpc.secure_channel(target, credentials, options)
    else:
        channel = grpc.insecure_channel(target, options)
    return service_pb2_grpc.ServiceServiceStub(channel)


def once(write, request):
    """Apply a change exactly once.

    The service config retries failed calls. Every retry uses the same request ID, so a change that has taken effect
    is not applied again. The caller needs to retry only when a deadline is exceeded.
    """
    request.request_id = str(uuid.uuid4())
    for attempt in range(3):
        try:
            return write(request, timeout=CALL_TIMEOUT).service
        except grpc.RpcError as error:
            if error.code() is not grpc.StatusCode.DEADLINE_EXCEEDED or attempt == 2:
                raise


def change_image(services, name, image):
    """Return the changed service, and whether it had another image before."""
    container = api.ContainerSpec(image=image)
    try:
        known = services.GetService(api.GetServiceRequest(service=name), timeout=CALL_TIMEOUT).service
    except grpc.RpcError as error:
        if error.code() is not grpc.StatusCode.NOT_FOUND:
            raise
        spec = api.ServiceSpec(name=name, container=container)
        return once(services.CreateService, api.CreateServiceRequest(spec=spec)), False
    changed = once(
        services.UpdateService,
        api.UpdateServiceRequest(
            service=known.id,
            spec=api.ServiceSpec(container=container),
            # All other fields are preserved, including those that these stubs do not know about.
            update_mask=field_mask_pb2.FieldMask(paths=["container.image"]),
            # Fails with ABORTED if someone else has changed the service since it was read.
            etag=known.etag,
        ),
    )
    return changed, known.spec.container.image != image


def wait(services, changed, seconds):
    """Return the service as soon as the outcome of the change is known, or its latest state on timeout."""
    deadline, now = time.monotonic() + seconds, changed
    while time.monotonic() < deadline:
        # A new watch starts with a snapshot of the service, so nothing is missed when a watch closes.
        request = api.WatchServicesRequest(service=changed.id, include_status=True)
        watch = services.WatchServices(request, timeout=deadline - time.monotonic())
        try:
            for message in watch:
                kind = message.WhichOneof("message")
                if kind == "snapshot":
                    now = message.snapshot
                elif kind == "changes":
                    now = message.changes.changes[-1].service
                converging = now.status.readiness.state == api.READINESS_STATE_CONVERGING
                if now.generation != changed.generation or not converging:
                    watch.cancel()
                    return now
        except grpc.RpcError as error:
            if error.code() not in (
                grpc.StatusCode.DEADLINE_EXCEEDED,
                grpc.StatusCode.UNAVAILABLE,
                grpc.StatusCode.ABORTED,
            ):
                raise
            time.sleep(0.2)
    return now


def explain(error):
    """Describe each invalid field in the error's details, or else return the error message."""
    status = rpc_status.from_call(error)
    for detail in status.details if status else []:
        if detail.Is(error_details_pb2.BadRequest.DESCRIPTOR):
            request = error_details_pb2.BadRequest.FromString(detail.value)
            return "; ".join(f"{one.field}: {one.description}" for one in request.field_violations)
    return error.details()


def main(masters, name, image, seconds="300"):
    services = connect(masters)
    try:
        changed, replaced = change_image(services, name, image)
    except grpc.RpcError as error:
        print(f"{name} was not changed: {error.code().name}: {explain(error)}", file=sys.stderr)
        return 2
    now = wait(services, changed, float(seconds))
    readiness = now.status.readiness
    if now.generation == changed.generation and readiness.state == api.READINESS_STATE_HEALTHY:
        print(f"{name} is stopped, and will start with {image}" if now.stopped else f"{name} runs {image}")
        return 0
    print(f"{name} does not run {image}: {readiness.message}", file=sys.stderr)
    # There is nothing to undo if the masters already rolled back, if someone else has changed the service since, or if
    # the service is new or already had this image.
    if replaced and now.generation == changed.generation and not now.deleting:
        undo = api.ControlRolloutRequest(service=now.id, control=api.ROLLOUT_CONTROL_UNDO)
        back = once(services.ControlRollout, undo)
        print(f"{name} goes back to {back.spec.container.image}", file=sys.stderr)
    return 1


if __name__ == "__main__":
    if not 4 <= len(sys.argv) <= 5:
        sys.exit(__doc__)
    sys.exit(main(*sys.argv[1:]))
