"""The ``tasks.py`` of the project for bursts. Each task and job records itself in a file."""

import asyncio
import ctypes
import json
import time

from django.db import transaction
from django.tasks import task

from distcron_app import job


def record(kind, number, attempt):
    with open("effects.jsonl", "a") as file:
        file.write(json.dumps({"kind": kind, "number": number, "attempt": attempt}) + "\n")


def work(number, attempt):
    record("begin", number, attempt)
    time.sleep(0.5 if number % 100 == 0 else 0.005)
    record("end", number, attempt)


@task(takes_context=True)
def short(context, number):
    work(number, context.attempt)


@task(takes_context=True)
async def coroutine(context, number):
    record("begin", number, context.attempt)
    await asyncio.sleep(0.005)
    record("end", number, context.attempt)


@task(takes_context=True)
def retried(context, number):
    if context.attempt == 1:
        record("begin", number, 1)
        raise ConnectionError("The first attempt always fails.")
    work(number, context.attempt)


@task(takes_context=True)
def segfault(context, number):
    record("begin", number, context.attempt)
    ctypes.string_at(0)


@job(name="shop.scheduled")
def scheduled(ctx, number: int):
    work(number, ctx.attempt)


def enqueue(numbers, crashing):
    with transaction.atomic():
        for number in numbers:
            chosen = {3: coroutine, 7: retried}.get(number % 10, short)
            (segfault if number == crashing else chosen).enqueue(number)
