"""Seeded scenarios that combine features, checked from the user's side.

``generator`` chooses what users and jobs do, and ``options`` what their schedules are like.
``task_steps`` adds Django's tasks to some scenarios.
``scenario`` applies each step to the product, through ``driver`` and ``node``, and to a model of
the manual: ``times`` for scheduled times, ``model`` for runs and ``alerts`` for messages.
``history``, ``contexts``, ``results`` and ``predictions`` compare the two, and ``watchdog`` checks
that no work is lost without an alert. ``sleeping`` plays them with a node that sleeps between runs.
The model does not import distcron.
"""
