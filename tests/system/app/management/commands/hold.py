"""A management command that runs until a file exists."""

from django.core.management.base import BaseCommand

from distcron_app.jobs.context import current_context
from tests.system.app.jobs import hold


class Command(BaseCommand):
    def add_arguments(self, parser):
        parser.add_argument("gate")

    def handle(self, gate, **options):
        hold(current_context(), gate)
