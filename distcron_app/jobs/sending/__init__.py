"""Jobs that send a task to another queue: Celery, or any backend for Django's tasks."""
