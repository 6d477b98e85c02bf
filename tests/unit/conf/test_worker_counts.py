"""The slots that a node gets from its settings and its host."""

import os

import pytest
from django.db import connections

from distcron_app.conf.parser import parse_settings


@pytest.mark.parametrize(
    ("given", "vendor", "cores", "slots"),
    [
        ({}, "postgresql", 2, (16, 4)),
        ({}, "postgresql", 6, (16, 6)),
        ({}, "mysql", 64, (16, 16)),
        ({}, "sqlite", 8, (16, 2)),
        ({"TASK_PROCESSES": 9}, "sqlite", 2, (16, 9)),
        ({"PROCESSES": 3}, "postgresql", 8, (3, 3)),
        ({"THREADS": 8}, "sqlite", 2, (16, 16)),
        ({"THREADS": 4, "PROCESSES": 1}, "postgresql", 2, (4, 4)),
        ({"THREADS": 4, "TASK_PROCESSES": 1}, "postgresql", 2, (8, 4)),
    ],
)
def test_slots_for_schedules_and_tasks(monkeypatch, given, vendor, cores, slots):
    monkeypatch.setattr(os, "process_cpu_count", lambda: cores)
    monkeypatch.setattr(connections["default"], "vendor", vendor)
    config, errors = parse_settings(given)
    assert (errors, config.slots, config.task_slots) == ([], *slots)


@pytest.mark.parametrize("value", [0, 2.5, "4", True])
def test_a_number_of_processes_is_a_positive_integer(value):
    (error,) = parse_settings({"TASK_PROCESSES": value})[1]
    assert "TASK_PROCESSES" in str(error)
