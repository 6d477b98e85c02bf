"""Explain why a schedule did or did not run at a given time.

An explanation states only what the database proves. If that is inconclusive, the code is
``unknown``, ``pruned`` or ``before_edit``, and the details list everything that is known.
"""
