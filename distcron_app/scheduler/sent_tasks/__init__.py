"""Follow the tasks that were sent to Celery or to a Django task backend."""
