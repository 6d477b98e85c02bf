"""A project that extends distcron in each documented way. See ``test_extensions.py``."""
