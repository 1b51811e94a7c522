"""Each POST places an order, which a Celery task ships. Both add a row to the table `runs`."""

import contextlib
import queue
import time
import uuid

from celery import Celery
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import HttpResponse
from django.urls import path
from kombu.transport import redis


class DrainingChannel(redis.Channel):
    """Debian's kombu 5.2 loses a task that Redis hands to a worker while it stops (celery/kombu#1733)."""

    def close(self):
        with contextlib.suppress(queue.Empty):
            if self._in_poll:
                self._brpop_read()
        super().close()


redis.Transport.Channel = DrainingChannel
application = get_wsgi_application()
celery = Celery(broker="redis://redis")


def record(kind, name):
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO runs VALUES (%s, %s, %s)", [kind, name, settings.RELEASE])


# A task that is interrupted lacks its second row. Late acknowledgment makes Celery deliver it again.
@celery.task(acks_late=True)
def ship(order):
    record("task", order)
    time.sleep(0.5)
    record("shipment", order)


def index(request):
    if request.method == "POST":
        order = str(uuid.uuid4())
        record("order", order)
        ship.delay(order)
    return HttpResponse(str(settings.RELEASE))


urlpatterns = [path("", index), path("health", lambda _: HttpResponse())]
