"""The fork server's process, which starts workers and cleans up after them.

A new interpreter imports this package without Django, so it may use only the standard library.
"""
