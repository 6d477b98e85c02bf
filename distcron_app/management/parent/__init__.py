"""The parent process of ``runscheduler --reload`` and ``--with``, whose child is the node.

Only ``launch`` and ``sources`` may import Django; see ``slim``.
"""
