"""Seeded scenarios that combine features, checked from the user's side.

``generator`` chooses what users and jobs do. ``scenario`` applies each step to the product, through
``driver``, and to a model of the manual: ``model`` for runs and ``alerts`` for messages. Only
``driver`` imports distcron.
"""
