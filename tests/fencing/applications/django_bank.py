"""A worker for test_applications.py, in Django with ATOMIC_REQUESTS."""

import os
from urllib.parse import urlsplit

from django.conf import settings
from django.core.servers.basehttp import run
from django.core.wsgi import get_wsgi_application
from django.db import connection, models, transaction
from django.http import HttpRequest, HttpResponse
from django.urls import path

import plumeria
from plumeria.sql import fenced

url = urlsplit(os.environ["DATABASE_URL"])
database = {
    "ENGINE": "django.db.backends.postgresql",
    "HOST": url.hostname,
    "PORT": url.port,
    "USER": url.username,
    "NAME": url.path[1:],
    "ATOMIC_REQUESTS": True,
}
settings.configure(
    ROOT_URLCONF=__name__, DATABASES={"default": database}, SECRET_KEY="test"
)
application = get_wsgi_application()
client = plumeria.Client(lease=int(os.environ["LEASE_SECONDS"]))


class Account(models.Model):
    balance = models.BigIntegerField()

    class Meta:
        app_label, db_table = "bank", "accounts"


class Deposit(models.Model):
    class Meta:
        app_label, db_table = "bank", "deposits"


@transaction.non_atomic_requests
def deposit(request: HttpRequest, number: int) -> HttpResponse:
    with client.lock("accounts/7", timeout=20) as held:
        with fenced(connection, held):
            account = Account.objects.get(id=7)
        with fenced(connection, held):
            _, is_new = Deposit.objects.get_or_create(id=number)
            if is_new:
                account.balance += 1
                account.save()
    return HttpResponse()


urlpatterns = [path("deposits/<int:number>", deposit)]

if __name__ == "__main__":
    run("127.0.0.1", int(os.environ["PORT"]), application, threading=True)
