"""Sample tasks. The fixture ``use_tasks`` loads them."""

import asyncio
import sys

from asgiref.sync import sync_to_async
from django.db import IntegrityError, connection
from django.tasks import task

from distcron_app import RetryLater


class Declined(Exception):
    pass


@task
def add(a, b=1):
    """Add two values."""
    return a + b


@task
def echo(*args, **kwargs):
    return [args, kwargs]


@task
def repeat(text, count):
    return text * count


@task
def identity(value):
    return value


@task
def fail(message="declined"):
    raise Declined(message)


@task
def refuse(password):
    raise Declined(password)


@task
def collide():
    raise IntegrityError("duplicate key")


@task
def maybe_fail(fails):
    if fails:
        raise Declined("declined")


@task(takes_context=True)
def succeed_in_attempt(context, number):
    if context.attempt < number:
        raise Declined(f"attempt {context.attempt}")
    return [context.task_result.id, context.attempt, len(context.task_result.errors)]


@task
def retry_later():
    raise RetryLater(60)


@task
def log_in(user, password):
    print(f"{user} uses {password}")
    return f"{user}:{password}"


@task
def connect(token, /, **options):
    pass


@task
def exit_with(code):
    sys.exit(code)


@task
def return_object():
    return object()


@task
async def add_later(a, b):
    await asyncio.sleep(0)
    return a + b


@task
async def schemas_later():
    return [connection.schema_name, await sync_to_async(lambda: connection.schema_name)()]
