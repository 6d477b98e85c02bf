"""The limits that model fields are declared with.

They have their own module so that loading the models does not import the code that enforces them.
"""

MAX_TEXT = 200
MAX_CRON_LINES = 10
MAX_CRON_TEXT = MAX_CRON_LINES * (MAX_TEXT + 2)  # 2 for the CRLF that browsers send
# The limit on cron text as it is typed, before indentation and blank lines are removed.
MAX_CRON_INPUT = 10 * MAX_CRON_TEXT
DEFAULT_CATCHUP_MAX = 100
MAX_BACKFILL = 10_000  # scheduled times per backfill, all inserted in one transaction
