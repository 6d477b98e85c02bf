"""Follow "One schedule for each customer" in a new project."""

import pytest

from tests.docs import example

PAGE = "docs/how-to/python-api.md"
FILES = {name: example(PAGE, name) for name in ("shop/jobs.py", "shop/models.py", "shop/forms.py")}
IMPORTS = """
from distcron_app import schedules
from distcron_app.models import Schedule
from shop.models import *
"""
LIFE_OF_A_CUSTOMER = """
from datetime import timedelta
from django.core.exceptions import ValidationError
from distcron_app.testing import run_until
from shop.forms import DigestForm

def submit(expression):
    return DigestForm({"digest_cron": expression, "timezone": "Asia/Jakarta"}, instance=customer)

customer = Customer.objects.create(name="Shop")
assert not Schedule.objects.exists()
assert list(submit("0 25 * * *").errors) == ["digest_cron"]
submit("0 8 * * *").save()
(run,) = run_until(timedelta(days=1))
assert (run.scheduled_at.hour, run.result) == (1, f"sent to customer {customer.pk}")

assert Schedule.objects.tagged(f"customer-{customer.pk}").get().key == customer.digest_key

schedules.pause(customer.digest_key, reason="On holiday")
submit("0 9 * * *").save()
assert Schedule.objects.values_list("cron", "state").get() == ("0 9 * * *", "paused")

customer.timezone = "Asia/Jakrata"
try:
    customer.save()
except ValidationError:
    pass
assert Customer.objects.get().timezone == "Asia/Jakarta"

submit("").save()
assert not Schedule.objects.exists()
submit("@daily").save()
Customer.objects.all().delete()
assert not Schedule.objects.exists()
"""
BULK_CHANGES = """
for name in "abc":
    Customer.objects.create(name=name, digest_cron="@daily")
Customer.objects.filter(name="a").update(digest_cron="")
Customer.objects.exclude(name="a").update(digest_cron="@weekly")
Customer.objects.bulk_create(Customer(name="new", digest_cron="@daily") for _ in range(3))
"""
ORDERS = """
from django.db import models

class Order(models.Model):
    cascades = models.ForeignKey("distcron.Schedule", models.CASCADE, null=True, related_name="+")
    protects = models.OneToOneField("distcron.Schedule", models.PROTECT, null=True, to_field="key")
    lets_go = models.ForeignKey("distcron.Schedule", models.SET_NULL, null=True, related_name="+")
    many = models.ManyToManyField("distcron.Schedule", related_name="+")
"""
OLD_REMINDERS = """
from datetime import UTC, datetime, timedelta

def reminder(key):
    arguments = {"customer_id": 1}
    return schedules.run_once("shop.send_digest", timedelta(1), key=key, arguments=arguments)

order = Order.objects.create(**{key: reminder(key) for key in ("cascades", "protects", "lets_go")})
order.many.add(reminder("many"))
reminder("alone")
past = datetime(2020, 1, 1, tzinfo=UTC)
Schedule.objects.update(state="exhausted", next_run_at=None, run_at=past, updated_at=past)
"""
ADMIN = """
from django.contrib import admin
from shop.models import Customer

admin.site.register(Customer)
"""
IN_THE_ADMIN = """
from django.contrib.auth.models import User
from django.test import Client

client = Client()
client.force_login(User.objects.create_superuser("admin"))
for cron, zone in [("0 25 * * *", "UTC"), ("@daily", "Asia/Jakrta"), ("@daily", "New York")]:
    data = {"name": "Shop", "digest_cron": cron, "timezone": zone}
    print(client.post("/admin/shop/customer/add/", data).status_code)
print(*Schedule.objects.values_list("key", "timezone").get())
"""


def test_a_plain_model_admin_refuses_a_mistyped_schedule(make_host):
    host = make_host(files=FILES | {"shop/admin.py": ADMIN})
    output = host.shell(IMPORTS + IN_THE_ADMIN)
    assert output.splitlines() == ["200", "200", "302", "digest-1 America/New_York"]


def test_schedule_follows_its_customer_from_creation_to_deletion(make_host):
    host = make_host(files=FILES)
    host.shell(IMPORTS + LIFE_OF_A_CUSTOMER)
    description, *times = host.shell(example(PAGE, "In a view")).splitlines()
    assert "Monday" in description
    assert [time[4:] for time in times] == ["08:00 WIB"] * 3
    host.shell(IMPORTS + BULK_CHANGES)
    update_all = example(PAGE, "In a management command or the shell")
    assert (host.shell(update_all), host.shell(update_all)) == ("3 2 1", "0 0 0")


@pytest.mark.parametrize("database", ["sqlite", "postgresql"])
def test_expiry_of_one_offs_deletes_no_row_of_the_project(make_host, database):
    host = make_host(
        database=database,
        files={**FILES, "shop/models.py": ORDERS},
        settings='DISTCRON["KEEP_ONE_OFF_DAYS"] = 7',
    )
    host.shell(IMPORTS + OLD_REMINDERS)
    host.manage("schedulerctl", "prune", "--yes")
    left = "print(Order.objects.get().lets_go, *sorted(s.key for s in Schedule.objects.all()))"
    assert host.shell(IMPORTS + left) == "None cascades many protects"
