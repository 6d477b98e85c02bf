"""The implementation of ``manage.py schedulerctl``. Start at ``registry``.

Each subcommand is a module of ``subcommands``, and ``output`` formats text for the terminal. The
modules here parse arguments, and hold the steps that several commands share.
"""
