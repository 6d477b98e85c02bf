"""The node's part of ``manage.py runscheduler``: its options, its assembly and its banner.

The scheduling itself is in ``distcron_app.scheduler``, and the parent process is in
``management.parent``.
"""
