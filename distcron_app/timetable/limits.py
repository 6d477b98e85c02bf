"""The limits that model fields are declared with, apart from the code that start-up can skip."""

MAX_TEXT = 200
MAX_CRON_LINES = 10
MAX_CRON_TEXT = MAX_CRON_LINES * (MAX_TEXT + 2)  # with line ends as browsers send them
MAX_CRON_INPUT = 10 * MAX_CRON_TEXT  # before indentation and blank lines are removed
DEFAULT_CATCHUP_MAX = 100
MAX_BACKFILL = 10_000  # scheduled times per backfill, all inserted in one transaction
